// The places and the words of things. `reading.rs` has the data.

import { once } from 'node:events';
import { createServer } from 'node:http';

const LAPTOP = [1280, 800];
const JOB = 'topic: sales\nfrom: { topic: old }\ngroup_by: [shop]\naggregate: { revenue: sum(amount) }\n';

/** The helpers of `browser.mjs`. */
let kit;

async function run(helpers, steps) {
  kit = helpers;
  for (const step of steps) {
    const page = await kit.open(LAPTOP, { locale: 'en-US', timezoneId: 'UTC' });
    await step(page);
    await page.context().close();
  }
}

export const layout = (helpers) => run(helpers, [importButton, otherYear, longGroup, dashboardRoom, buttons]);
export const messages = (helpers, hookPort) =>
  run(helpers, [oneRecord, fileName, noConnection, misspelledField, resultsOfFilter, emptyPartition, equality, (page) => failingReceiver(page, hookPort)]);

/** Nothing covers the element, and it is on the screen without scrolling. */
async function isInView(locator, name) {
  const isSeen = await locator.evaluate((node) => {
    const { left, right, top, bottom } = node.getBoundingClientRect();
    return right <= innerWidth && bottom <= innerHeight && node.contains(document.elementFromPoint((left + right) / 2, (top + bottom) / 2));
  });
  kit.check(isSeen, `${name} is out of view`);
}

async function drop(page, name, rows) {
  const dataTransfer = await page.evaluateHandle(([name, rows]) => {
    const transfer = new DataTransfer();
    transfer.items.add(new File([rows], name));
    return transfer;
  }, [name, rows]);
  await page.dispatchEvent('main', 'drop', { dataTransfer });
}

async function importButton(page) {
  const row = (cell) => Array.from({ length: 40 }, (_, i) => cell(i)).join();
  await drop(page, 'wide.csv', [row((i) => `column_${i}`), ...Array.from({ length: 9 }, (_, n) => row((i) => n + i))].join('\n'));
  await isInView(kit.button(page, 'Import 9 records'), 'the button that imports');
}

async function otherYear(page) {
  await page.goto(`${kit.address}#/topics/old`);
  await kit.sees(page, '.records td', /^Dec 25, 2020, 23:00:00$/);
  const isWhole = await page.locator('.records td').first().evaluate((cell) => cell.scrollWidth <= cell.clientWidth);
  kit.check(isWhole, 'the time is cut off');
}

async function longGroup(page) {
  await page.goto(`${kit.address}#/alerts`);
  const value = page.locator('.changes td.n b');
  await value.waitFor();
  for (const width of [LAPTOP[0], 390]) {
    await page.setViewportSize({ width, height: 4000 });
    await isInView(value, `the value at ${width} px`);
    await kit.looksWell(page, `a long group at ${width} px`);
  }
}

async function dashboardRoom(page) {
  await kit.request('POST', 'api/jobs', { declaration: JOB });
  await kit.request('POST', 'api/dashboards', { declaration: 'dashboard: shop\ncharts: [{ topic: sales, type: figure }, { topic: sales, type: bars }]\n' });
  const matchers = [{ name: 'alertname', value: 'Declined', isRegex: false }];
  const [startsAt, endsAt] = [0, 3_600_000].map((ms) => new Date(Date.now() + ms).toISOString());
  await kit.request('POST', 'api/v2/silences', { matchers, startsAt, endsAt, createdBy: 'test', comment: 'Known.' });
  await page.goto(`${kit.address}#/?board=shop`);
  await kit.sees(page, '.alerts-now h2', /^Only silenced/);
  await kit.sees(page, '.bars', /amber7/);
  const { height } = await page.locator('.strip').boundingBox();
  kit.check(height < LAPTOP[1] / 12, `the status above a dashboard takes ${height} px`);
  for (const selector of ['.numbers p a', '.bars a']) {
    await page.locator(selector).click();
    await kit.sees(page, '.detail h1', /^sales$/);
    await page.goBack();
  }
}

/** A button with words has a border, or its group has. Rows of legends and icons need none. */
async function buttons(page) {
  const views = { '?board=shop': '.bars', 'jobs/sales': '.source', 'topics/old': '.records td', alerts: '.changes td', query: '.toolbar' };
  for (const [view, selector] of Object.entries(views)) {
    await page.goto(`${kit.address}#/${view}`);
    await page.locator(selector).first().waitFor();
    const bare = await page.locator('button:visible').evaluateAll((all) => {
      const hasBorder = (node) => ((style) => style.borderTopWidth !== '0px' && style.borderTopColor !== 'rgba(0, 0, 0, 0)')(getComputedStyle(node));
      const worded = all.filter((it) => it.textContent && !it.querySelector('.icon') && !it.closest('.legend'));
      return worded.filter((it) => !hasBorder(it.closest('.choices') ?? it)).map((it) => it.textContent);
    });
    kit.check(!bare.length, `in ${view}, these look like text: ${bare}`);
  }
}

async function oneRecord(page) {
  await page.goto(`${kit.address}#/topics/old`);
  await kit.sees(page, '.records td', /^\{"id":7}$/);
  await kit.request('POST', 'api/topics', { name: 'new' });
  await page.goto(`${kit.address}#/topics/new`);
  await kit.sees(page, '.pane', /There are no records here/);
  await kit.request('POST', 'api/topics/new/records', { value: 'only' });
  await kit.sees(page, '.records td', /^only$/);
  kit.check(!/too fast/.test(await page.locator('.pane').innerText()), 'one record is said to be too fast');
}

async function fileName(page) {
  await drop(page, '売上.csv', 'day;amount\n2026-01-01;1,200\n');
  await kit.sees(page, '.import .actions', /Use --decimal comma.*Use --decimal point|Use --decimal point.*Use --decimal comma/);
  const topic = await page.getByLabel('Topic', { exact: true }).inputValue();
  kit.check(topic === 'imported', `the topic is called ${topic}`);
  kit.expect(/status of 400/);
}

async function noConnection(page) {
  await page.route('**/api/queries', (route) => route.abort());
  await page.goto(`${kit.address}#/query?sql=SELECT+1`);
  await kit.button(page, 'Run').click();
  await kit.sees(page, '.outcome', /no connection to the broker/i);
  kit.expect(/net::ERR_FAILED/);
}

async function saveAsJob(page, sql) {
  await page.goto(`${kit.address}#/query?${new URLSearchParams({ sql })}`);
  await kit.button(page, 'Save as job').click();
  await kit.sees(page, '.form .notes', /would be late/);
  await kit.button(page, 'Create the job').click();
}

async function misspelledField(page) {
  await saveAsJob(page, 'SELECT shop, sum(amout) AS revenue FROM old GROUP BY shop');
  await kit.sees(page, '.form .warnings', /no record has amout/);
}

async function resultsOfFilter(page) {
  await saveAsJob(page, 'SELECT shop FROM old WHERE amount > 1');
  await kit.sees(page, '.job-verdict', /^healthy: up to date$/);
  await page.getByRole('link', { name: 'Show its results' }).click();
  await kit.sees(page, '.records td', /^shop amber$/);
}

async function emptyPartition(page) {
  await kit.request('POST', 'api/topics', { name: 'two', partitions: 2 });
  await kit.request('POST', 'topics/two', { records: [{ value: {}, partition: 0 }] }, { 'content-type': 'application/vnd.kafka.json.v2+json' });
  const declaration = 'topic: waits\nfrom: { topic: two }\ntime: { idle_timeout: 1d }\nwindow: { tumbling: 1m }\naggregate: { n: count(*) }\n';
  await kit.request('POST', 'api/jobs', { declaration });
  await page.goto(`${kit.address}#/jobs/waits`);
  await kit.sees(page, '.answer', /waits for partition 1 of two/);
}

async function equality(page) {
  await page.goto(`${kit.address}#/alerts`);
  await kit.sees(page, '.changes td', /no longer equal to 0$/);
}

async function failingReceiver(page, port) {
  let status = 200;
  const hook = createServer((request, response) => request.resume().on('end', () => response.writeHead(status).end()));
  await once(hook.listen(Number(port), '127.0.0.1').unref(), 'listening');
  await page.goto(`${kit.address}#/alerts`);
  await kit.button(page, 'Send a test').click();
  await kit.sees(page, '.lines li', /the test has arrived/);
  status = 500;
  await kit.request('POST', 'api/v2/alerts', [{ labels: { alertname: 'Down' } }]);
  await kit.sees(page, '.lines li [data-warn]', /500/);
}
