// What a visitor does with the page. Usage: node browser.mjs WHAT PAGE SCREENSHOTS BROWSER MODULES
//
// Every wait has a deadline. The console must stay silent, whatever the visitor does.

import { createRequire } from 'node:module';
import { basename, join } from 'node:path';

import { audit, everyView } from './accessibility.mjs';
import { actions } from './actions.mjs';
import { charts } from './charts.mjs';
import { dashboards } from './dashboards.mjs';
import { figures } from './figures.mjs';
import { incident } from './incident.mjs';
import { outage } from './outage.mjs';
import { layout, messages } from './reading.mjs';
import { records } from './records.mjs';
import { signIn } from './sign-in.mjs';
import { starters } from './starters.mjs';
import { alerts, freshness } from './on-call.mjs';
import { workbench } from './workbench.mjs';

const [what, address, screenshots, executablePath, modules] = process.argv.slice(2);
const require = createRequire(join(modules, 'x'));
const { chromium, firefox } = require('playwright-core');
const SECTIONS = ['Overview', 'Jobs', 'Alerts', 'Groups', 'Topics', 'Brokers', 'Query', 'Links'];

const CHROMIUM_FLAGS = [
  '--disable-gpu',
  '--disable-quic',
  '--no-first-run',
  '--disable-background-networking',
  '--disable-component-update',
  '--disable-sync',
  // The tests may run as root, in a container.
  '--no-sandbox',
];
const isFirefox = basename(executablePath).startsWith('firefox');
const browser = await (isFirefox
  ? firefox.launch({ executablePath, channel: 'moz-firefox' })
  : chromium.launch({ executablePath, args: CHROMIUM_FLAGS }));
const complaints = [];
/** The hash of `body {}`, which Playwright adds for a screenshot in Firefox, and the page's policy blocks. */
const SCREENSHOT_STYLE = 'sha256-YjaKGiklmzC6wjXA513HAMmzus8VE61XCOT+SmwNZWA=';

async function open(size, options = {}, hash = '') {
  const [width, height] = size;
  const context = await browser.newContext({ viewport: { width, height }, ...options });
  const page = await context.newPage();
  page.setDefaultTimeout(30_000);
  page.on('console', (said) => ['error', 'warning'].includes(said.type()) && complaints.push(said.text()));
  page.on('pageerror', (error) => error.stack?.includes(SCREENSHOT_STYLE) || complaints.push(error.stack));
  page.on('response', (answer) => answer.status() >= 500 && complaints.push(`${answer.status()} ${answer.url()}`));
  await page.goto(address + hash);
  return page;
}

const shoot = (page, name) => page.screenshot({ path: join(screenshots, `${isFirefox ? 'firefox-' : ''}${name}.png`) });

function check(condition, words) {
  if (!condition) throw new Error(words);
}

/** Waits until a function of the page is true. */
const until = (page, condition, argument, timeout = 60_000) =>
  page.waitForFunction(condition, argument, { timeout, polling: 200 });

/** Nothing may stick out to the side, and nothing may be there that failed. */
async function looksWell(page, name) {
  const found = await page.evaluate(() => ({
    width: document.scrollingElement.scrollWidth - innerWidth,
    problems: [...document.querySelectorAll('.problem')].map((problem) => problem.textContent),
  }));
  check(found.width <= 0, `${name} is ${found.width} pixels too wide`);
  check(!found.problems.length, `${name}: ${found.problems}`);
}

/** Reports what axe-core finds in the page as it is now. */
const isAccessible = async (page, name) => complaints.push(...(await audit(page, name, require('axe-core').source)));

const chartsDrawn = (count) =>
  [...document.querySelectorAll('.panel')].filter((panel) => panel.querySelector('.u-over') && panel.querySelector('.legend li'))
    .length >= count;

/** Whether the overview says that an alert fires which nobody has silenced. */
const isFiring = (wanted) => document.querySelector('.alerts-now')?.dataset.firing === wanted;

/**
 * Whether some element has a text.
 * @param {[string, RegExp]} wanted A selector, and the text.
 */
const says = ([selector, pattern]) => [...document.querySelectorAll(selector)].some((node) => pattern.test(node.textContent));

/**
 * What a scenario needs. `expect` removes the complaints that it has provoked, since the browser logs
 * each refused request.
 */
const kit = {
  ...{ address, open, shoot, check, until, looksWell, isAccessible },
  sees: (page, selector, pattern) =>
    until(page, says, [selector, pattern], 30_000).catch(async () => {
      throw new Error(`${selector} lacks ${pattern}: ${await page.locator(selector).allTextContents()}`);
    }),
  button: (page, name) => page.getByRole('button', { name, exact: true }),
  expect: (pattern) => complaints.splice(0, Infinity, ...complaints.filter((words) => !pattern.test(words))),
  async request(method, path, body, headers = { 'content-type': 'application/json' }) {
    const response = await fetch(address + path, { method, headers, body: typeof body === 'object' ? JSON.stringify(body) : body });
    const text = await response.text();
    check(response.ok, `${method} ${path}: ${text}`);
    return JSON.parse(text || 'null');
  },
};

const checks = {
  actions: (scenario) => actions(kit, scenario),
  charts: () => charts(kit),
  layout: () => layout(kit),
  messages: (hookPort) => messages(kit, hookPort),
  outage: (scenario) => outage(kit, scenario),
  records: () => records(kit),
  signIn: () => signIn(kit),

  async demo() {
    const laptop = await open([1440, 900]);
    await until(laptop, chartsDrawn, 4);
    await looksWell(laptop, 'the overview');

    // The charts move: a new window comes.
    const newest = () => document.querySelector('.panel .when').textContent;
    const before = await laptop.evaluate(newest);
    await until(laptop, (before) => [...document.querySelectorAll('.panel .when')].some((when) => when.textContent !== before), before);

    await keyboard(laptop);
    await lostConnection(laptop);
    await learning(laptop);
    await shopDashboard(laptop);
    await laptop.goto(`${address}#/`);
    await until(laptop, isFiring, 'true', 90_000);
    await shoot(laptop, 'firing');
    check(await laptop.locator('.undelivered').isHidden(), 'the demo has a failing receiver');
    // The banner follows the results, and does not keep the value at which the alert fired.
    const fired = await laptop.locator('.alerts-now .alert .value b').first().textContent();
    await until(laptop, (fired) => document.querySelector('.alerts-now .alert .value b')?.textContent !== fired, fired);
    check(await laptop.evaluate(isFiring, 'true'), 'the value of an alert stayed the same while it fired');
    await silence(laptop);
    // The alert needs a while to resolve.
    await sizes();
    await laptop.goto(`${address}#/`);
    await until(laptop, isFiring, 'false', 120_000);
    await laptop.locator('.panel', { hasText: 'visitor-sessions' }).scrollIntoViewIfNeeded();
    await until(laptop, says, ['.panel .beside', /^latest of each[^–]*$/]);
    await shoot(laptop, 'sessions');
    await laptop.goto(`${address}#/alerts`);
    await until(laptop, says, ['.changes [data-state=resolved]', /no longer (above|below)/]);
    await laptop.goto(`${address}#/groups`);
    await until(laptop, says, ['.detail h1', /^warehouse$/]);
  },

  async blind() {
    const page = await open([1440, 900]);
    await until(page, says, ['.alerts-now', /^hits cannot use its input.*records are unreadable.*No alert is firing, but/]);
    await until(page, says, ['.panel .behind', /^failing$/]);
    await looksWell(page, 'the overview with a blind job');
    await shoot(page, 'blind');
    await page.locator('.trouble a').first().click();
    await until(page, says, ['.job-verdict', /^failing: all of the last \d+ records are unreadable/]);
    await shoot(page, 'blind-job');
    await page.goto(`${address}#/jobs/revenue`);
    await until(page, says, ['.warnings', /no record has amout; did you mean amount\?/]);
    await looksWell(page, 'a job with a warning');
    await shoot(page, 'warning');
  },

  async links() {
    const page = await open([1440, 900], {}, '#/alerts');
    await until(page, says, ['.alert', /LinkDown.*link lost.*down, records may be missing/]);
    await until(page, says, ['.changes', /firingLinkDown/]);
    await shoot(page, 'link-alert');
    await page.locator('.alert a', { hasText: 'link lost' }).click();
    await until(page, says, ['.answer', /^The link is failing/]);
    await until(page, says, ['.problem', /has no receiver '<b>ops'/]);
    const causes = await page.locator('.problem, p.quiet').allTextContents();
    check(new Set(causes.map((text) => text.replace(/^Last error, .*?\d: /, ''))).size === causes.length, `a cause is repeated: ${causes}`);
    await page.goto(`${address}#/links/main`);
    await until(page, says, ['.answer', /^The link is running.*The lag is 0/]);
    await looksWell(page, 'a link');
    await isAccessible(page, 'a link');
    await page.getByRole('link', { name: 'orders' }).click();
    await until(page, says, ['.figures', /read-only mirror ofmain/]);
    await kit.button(page, 'Import a file').click();
    await page.getByLabel('File', { exact: true }).setInputFiles({ name: 'a.csv', mimeType: 'text/csv', buffer: Buffer.from('n\n1\n') });
    await kit.sees(page, '.refusal', /mirror/);
    await page.keyboard.press('Escape');
    kit.expect(/status of 4\d\d/);

    // The link's alert is none of the rules.
    const declaration =
      'topic: n\nfrom: { topic: orders }\naggregate: { n: count(*) }\n---\n' +
      'topic: n-alerts\nfrom: { topic: n }\nrules: [{ alert: Many, expr: n > 9 }]\n';
    const headers = { 'content-type': 'application/json' };
    const body = JSON.stringify({ declaration });
    const applied = await fetch(`${address}api/jobs`, { method: 'POST', headers, body });
    check(applied.ok, `the rule was refused: ${await applied.text()}`);
    await page.goto(`${address}#/`);
    await until(page, says, ['.alerts-now', /1 other rule is quiet/]);
  },

  async table() {
    const page = await open([1440, 900]);
    await until(page, says, ['.panel .beside', /^current rowsbolt40<b>nut<\/b>2/]);
    await until(page, isFiring, 'true');
    await shoot(page, 'table-overview');
    const list = await open([1440, 900], {}, '#/alerts?filter=item%3Dbolt');
    await until(list, says, ['.alert-filter', /^0 of 1 alert$/]);
    await list.getByLabel('Filter alerts').fill('lowstock item!=bolt');
    await until(list, says, ['.alert .details', /not sent: there is no receiver/]);
    check(list.url().endsWith('filter=lowstock+item%21%3Dbolt'), `the filter is not in ${list.url()}`);
    await list.context().close();
    await page.locator('.legend button').first().click();
    await until(page, says, ['.rows', /2 rows\..*itemstock<b>nut<\/b>2bolt40/]);
    await looksWell(page, 'a table');
    await shoot(page, 'table');

    const body = JSON.stringify({ item: '<b>nut</b>', n: -2 });
    const sent = await fetch(`${address}topics/moves`, { method: 'POST', headers: { 'content-type': 'application/x-ndjson' }, body });
    check(sent.ok, `a record was refused: ${await sent.text()}`);
    await until(page, says, ['.rows', /1 row\..*itemstockbolt40/]);
    await page.getByLabel('Filter rows').fill('screw');
    await page.reload();
    await until(page, says, ['.rows', /No key has this text/]);
    await page.goto(`${address}#/alerts`);
    await until(page, says, ['.changes [data-state=resolved]', /LowStock.*the row was deleted/]);
    await shoot(page, 'table-alerts');
    for (const job of ['stock-levels', 'stock-alerts']) {
      await page.goto(`${address}#/jobs/${job}`);
      await until(page, says, ['.detail', new RegExp(`${job}From.*The job is up to date`)]);
      await shoot(page, `table-job-${job}`);
    }
    await page.goto(`${address}#/jobs/stock-levels`);
    await until(page, says, ['.advice', /The job runs in 2 tasks\./]);
    const phone = await open([390, 844], {}, '#/topics/stock-levels');
    await until(phone, says, ['.rows', /1 row\./]);
    await looksWell(phone, 'a table on a phone');
    await shoot(phone, 'table-phone');
    await page.goto(`${address}#/?from=1000000000000&to=1000000900000`);
    await page.getByRole('button', { name: 'Go to the results' }).click();
    await until(page, says, ['.panel .beside', /^current rowsbolt40/]);

    const low = JSON.stringify({ item: 'pin', n: 1 });
    await fetch(`${address}topics/moves`, { method: 'POST', headers: { 'content-type': 'application/x-ndjson' }, body: low });
    await page.goto(`${address}#/alerts?filter=item%3Dpin`);
    await page.getByRole('button', { name: 'Dismiss' }).click();
    await page.getByRole('button', { name: 'Dismiss' }).waitFor({ state: 'hidden' });
  },

  dashboards: () => dashboards({ address, complaints, open, shoot, check, until, looksWell, says }),

  figures: (scenario) => figures({ address, open, shoot, until, looksWell, says }, scenario),

  accessibility: (device) => everyView({ address, open, shoot, looksWell, isAccessible }, device),

  starters: () => starters(kit),
  incident: () => incident({ address, complaints, open, shoot, check, until, looksWell, says }),

  workbench: (scenario) => workbench({ address, complaints, open, shoot, check, until, looksWell, says }, scenario),

  alerts: () => alerts({ address, complaints, open, shoot, check, until, looksWell, says }),

  freshness: () => freshness({ address, open, shoot, check, until, says }),

  async many() {
    const page = await open([1440, 900], {}, '#/topics');
    // Each must be there within seconds, also on a slow machine.
    await until(page, () => document.querySelector('aside h1 small')?.textContent.replace(/\D/g, '') >= 1000, null, 10_000);
    await page.getByLabel('Filter topics').fill('sensor-77');
    await until(page, () => document.querySelectorAll('aside li').length === 11, null, 10_000);
    await page.keyboard.press('Escape');
    await page.goto(`${address}#/groups`);
    await until(page, () => document.querySelector('aside h1 small')?.textContent.replace(/\D/g, '') >= 10_000, null, 60_000);
    const rows = await page.locator('aside li').count();
    check(rows <= 100, `${rows} of 10,000 groups are listed at once`);
    await page.getByLabel('Filter groups').fill('reader-1234');
    await until(page, () => document.querySelectorAll('aside li').length === 1, null, 10_000);
    await page.locator('aside li a').click();
    await until(page, () => document.querySelector('.detail h1')?.textContent === 'reader-1234', null, 10_000);
    await looksWell(page, 'the group');
    await shoot(page, 'many');
  },
};

/** All sections, a search, a chart and its records, without a mouse. */
async function keyboard(page) {
  for (const [i, name] of SECTIONS.entries()) {
    await page.keyboard.press(String(i + 1));
    await until(page, (name) => document.querySelector('nav [aria-current]')?.textContent.startsWith(name), name);
    await until(page, () => !document.querySelector('main .skeleton'));
    await looksWell(page, name);
    await shoot(page, name.toLowerCase());
  }
  await page.keyboard.press('/');
  await page.keyboard.type('revenue-l');
  await until(page, () => document.querySelector('.found li')?.textContent.startsWith('revenue-live'));
  await page.keyboard.press('Enter');
  await until(page, () => document.querySelector('.detail h1')?.textContent === 'revenue-live');
  await page.keyboard.press('1');
  await until(page, chartsDrawn, 1);
  await page.locator('.plot').first().focus();
  await page.keyboard.press('ArrowLeft');
  await page.keyboard.press('Enter');
  await until(page, () => document.querySelectorAll('.drawer .records tbody tr').length > 0);
  await shoot(page, 'window');
  await page.keyboard.press('Escape');
  await page.keyboard.press('[');
  await until(page, () => document.querySelector('.ranges [aria-pressed=true]').textContent === '5 min');
  await page.keyboard.press('Space');
  await until(page, () => document.querySelector('.live').dataset.state === 'paused');
  await page.keyboard.press('Space');
  await until(page, () => document.querySelector('.live').dataset.state === 'live');
  await page.keyboard.press(']');
}

/** A phone, a dark laptop and a wall. */
async function sizes() {
  const devices = {
    phone: [[390, 844], { isMobile: true, hasTouch: true, deviceScaleFactor: 2 }],
    dark: [[1280, 800], { colorScheme: 'dark' }],
    wall: [[1920, 1080], { colorScheme: 'dark' }, '#/?wall=1'],
  };
  for (const [name, [size, options, hash]] of Object.entries(devices)) {
    const page = await open(size, options, hash);
    await until(page, chartsDrawn, 1);
    await looksWell(page, name);
    await shoot(page, name);
    if (name === 'phone') {
      for (const section of SECTIONS.slice(1)) {
        await page.locator('nav a', { hasText: section }).tap();
        await until(page, () => !document.querySelector('main .skeleton'));
        await looksWell(page, `${section} on a phone`);
      }
    }
    await page.context().close();
  }
}

/** Without its stream, the page says so and tries again until the broker answers. */
async function lostConnection(page) {
  const isIn = (state) => document.querySelector('.live').dataset.state === state;
  const stream = /\/api\/stream/;
  await page.route(stream, (route) => route.abort());
  await page.goto(`${address}#/jobs`);
  await until(page, isIn, 'lost');
  await until(page, () => document.querySelector('.notice').textContent.startsWith('No connection'));
  await isAccessible(page, 'a lost connection');
  await page.unroute(stream);
  await until(page, isIn, 'live');
  // The browser itself writes to the console when a request fails.
  const others = complaints.filter((words) => !words.includes('net::ERR_FAILED'));
  complaints.splice(0, complaints.length, ...others);
}

/** A rule about what is usual says for how long it still learns. The chart has the words in its picture. */
async function learning(page) {
  const isSaid = async () => {
    const answer = await fetch('api/topics/orders-per-minute/chart?column=orders');
    return (await answer.json()).learning?.alert === 'UnusualOrders';
  };
  // `until` would take the promise for a yes.
  const deadline = Date.now() + 60_000;
  while (!(await page.evaluate(isSaid))) {
    if (Date.now() > deadline) throw new Error('the chart does not say that its rule learns');
    await page.waitForTimeout(200);
  }
}

/** The dashboard of the examples, and one that is made of what is on screen. */
async function shopDashboard(page) {
  const isChosen = (title) => document.querySelector('.boards [aria-pressed=true]')?.textContent === title;
  await page.goto(`${address}#/`);
  await page.getByRole('button', { name: 'The shop', exact: true }).click();
  await until(page, isChosen, 'The shop');
  await until(page, chartsDrawn, 2);
  await until(page, says, ['.numbers', /€/]);
  await looksWell(page, 'the dashboard of the shop');
  await shoot(page, 'dashboard');

  await page.getByRole('button', { name: 'All topics' }).click();
  await until(page, chartsDrawn, 1);
  await page.getByRole('button', { name: 'Make a dashboard of these' }).click();
  await page.getByRole('button', { name: 'Save' }).click();
  await until(page, isChosen, 'My dashboard');
  await until(page, chartsDrawn, 1);
  await looksWell(page, 'a new dashboard');
  await page.getByRole('button', { name: 'Change' }).click();
  await page.getByRole('button', { name: 'Delete' }).click();
  await page.getByRole('button', { name: 'Delete the dashboard' }).click();
  await until(page, isChosen, 'All topics');
}

/** Silences the alert that fires, and takes that back. */
async function silence(page) {
  await page.locator('.alerts-now .alert button').first().click();
  await page.getByLabel('Comment').fill('Somebody looks into it');
  await page.locator('dialog[open] .main').click();
  await until(page, () => !document.querySelector('dialog[open]'));
  await page.goto(`${address}#/alerts`);
  await until(page, () => document.querySelector('.alert[data-state=silenced]'));
  await looksWell(page, 'a silenced alert');
  await shoot(page, 'silenced');
  await page.getByRole('button', { name: 'End now' }).click();
  await until(page, () => !document.querySelector('.alert[data-state=silenced]'));
}

try {
  const [name, scenario] = what.split('/');
  await checks[name](scenario);
  check(!complaints.length, `the console complains:\n${complaints.join('\n')}`);
  console.log(`${what}: as it should be`);
} catch (error) {
  for (const [i, page] of browser.contexts().flatMap((context) => context.pages()).entries())
    await shoot(page, `failed-${i}`);
  console.error(error.stack, complaints.length ? `\nconsole:\n${complaints.join('\n')}` : '');
  process.exitCode = 1;
} finally {
  await browser.close();
}
