// Changes to jobs, dashboards, topics and groups. The broker has the empty topics `orders` and
// `clicks`, a receiver `ops`, and a group `billing` with an offset in one of three partitions of `clicks`.

import { readFile } from 'node:fs/promises';

const WINDOWED = 'topic: revenue\nfrom: { topic: orders }\ntime: { field: at }\nwindow: { tumbling: 1m }\naggregate: { revenue: sum(amount) }\n';
const TABLE = 'topic: totals\nfrom: { topic: orders }\ngroup_by: [shop]\naggregate: { revenue: sum(amount) }\n';
const BOARD = 'dashboard: main\ncharts: [{ topic: revenue }]\n';

/** The helpers of `browser.mjs`. */
let kit;

const SCENARIOS = {
  recompute: [correctedJobs, refusedChange, dryRunWarnings],
  editors: [doubleClick, unsavedText, secondEditor, completions],
  imports: [importPreview, ambiguousImport, cancelledImport],
  deleted: [deletedJob],
  manage: [rules, settings, wholeRecord, group, deletion],
};

export async function actions(helpers, scenario) {
  kit = helpers;
  const orders = [5, 4, 3, 2, 1, 0].map((ago) => JSON.stringify({ at: Date.now() - ago * 60_000, shop: 'amber', amount: 7 }));
  await kit.request('POST', 'topics/orders', orders.join('\n'), { 'content-type': 'application/x-ndjson' });
  const page = await kit.open([1280, 800], { locale: 'en-US' });
  for (const step of SCENARIOS[scenario]) await step(page);
  kit.expect(/status of 4\d\d/);
}

const apply = (declaration, more) => kit.request('POST', 'api/jobs', { declaration, ...more });
const declarationOf = async (job) => (await kit.request('GET', `api/jobs/${job}/declaration`)).declaration;
const editorOf = (page) => page.getByLabel('Declaration in YAML');
const closed = (page) => page.locator('dialog.form').waitFor({ state: 'detached' });

async function press(page, ...names) {
  for (const name of names) await kit.button(page, name).last().click();
}

async function edit(page, job, change) {
  await page.goto(`${kit.address}#/jobs/${job}`);
  await kit.sees(page, '.source', new RegExp(`^topic: ${job}$`, 'm'));
  await press(page, 'Change');
  await editorOf(page).fill(change(await editorOf(page).inputValue()));
}

async function correctedJobs(page) {
  await apply(`${WINDOWED}---\n${TABLE}`.replaceAll('amount', 'amout'));
  for (const [job, selector, result] of [['revenue', '.panel .legend .value', /^7$/], ['totals', '.panel .beside', /amber42/]]) {
    await page.goto(`${kit.address}#/jobs/${job}`);
    await kit.sees(page, '.detail .warnings', /no record has amout/);
    await edit(page, job, (text) => text.replace('amout', 'amount'));
    await press(page, 'Dry run');
    await kit.sees(page, '.form .warnings', new RegExp(`^${job} would change.Recomputing from earliest`));
    await kit.shoot(page, `recompute-${job}`);
    await press(page, 'Apply the change');
    await kit.sees(page, selector, result);
    await kit.shoot(page, `recomputed-${job}`);
  }
  const { results } = await kit.request('GET', 'api/topics/revenue/results');
  kit.check(results.length >= 5 && results.every(({ revenue }) => revenue === 7), `old results: ${JSON.stringify(results)}`);
}

/** The results of a source that is no longer read cannot be computed again. */
async function refusedChange(page) {
  await kit.request('POST', 'topics/clicks', '{"shop":"birch","amount":5}', { 'content-type': 'application/x-ndjson' });
  await edit(page, 'totals', (text) => text.replace('topic: orders', 'topic: clicks'));
  await press(page, 'Dry run');
  await kit.sees(page, '.refusal', /orders.*help:.*--force/);
  await kit.shoot(page, 'recompute-refused');
  await page.getByLabel('Earlier results').selectOption({ label: 'Recompute even if some are lost (--force)' });
  await press(page, 'Dry run', 'Apply the change');
  await kit.sees(page, '.panel .beside', /birch5/);
}

async function dryRunWarnings(page) {
  await edit(page, 'revenue', (text) => text);
  for (const [right, wrong, warning] of [
    ['topic: orders', 'topic: ordres', /'ordres' does not exist.*did you mean 'orders'/],
    ['sum(amount)', 'sum(amout)', /no record has amout; did you mean amount/],
    ['field: at', 'field: att', /no record has att/],
  ]) {
    await editorOf(page).fill(WINDOWED.replace('topic: revenue', 'topic: other').replace(right, wrong));
    await press(page, 'Dry run');
    await kit.sees(page, '.form .warnings', warning);
  }
}

async function doubleClick(page) {
  await apply(WINDOWED);
  await kit.request('POST', 'api/dashboards', { declaration: BOARD });
  await press(page, 'Make a dashboard of these');
  await page.getByLabel('Name', { exact: true }).fill('main');
  // The second click comes after the response to the first.
  await press(page, 'Save');
  const replace = kit.button(page, 'Replace it');
  await replace.hover();
  await page.mouse.down({ clickCount: 2 });
  await page.mouse.up({ clickCount: 2 });
  kit.check((await replace.getAttribute('aria-disabled')) === null, 'a double click has confirmed the replacement');
  await press(page, 'Cancel', 'Discard');
  await closed(page);
  kit.check((await kit.request('GET', 'api/dashboards/main')).declaration === BOARD, 'the dashboard was replaced');
}

async function unsavedText(page) {
  const note = (text) => `${text}# A note.\n`;
  const editors = {
    'Dashboard in YAML': async () => {
      await page.goto(`${kit.address}#/?board=main`);
      await press(page, 'Change');
      await page.getByLabel('Dashboard in YAML').fill(note(BOARD));
    },
    'Declaration in YAML': () => edit(page, 'revenue', note),
  };
  for (const [label, open] of Object.entries(editors)) {
    await page.goto(`${kit.address}#/brokers`);
    await open();
    const url = page.url();
    const escape = () => page.keyboard.press('Escape');
    const back = () => page.evaluate(() => history.back());
    for (const leave of [escape, escape, () => press(page, 'Cancel'), back]) {
      await leave();
      await kit.button(page, 'Keep editing').waitFor();
      await (leave === escape ? escape() : press(page, 'Keep editing'));
      await kit.button(page, 'Keep editing').waitFor({ state: 'detached' });
      kit.check((await page.getByLabel(label).inputValue()).includes('# A note.') && page.url() === url, `${label} was left`);
    }
    const asked = page.waitForEvent('dialog');
    await page.evaluate(() => void setTimeout(() => location.reload()));
    await (await asked).dismiss();
    await back();
    await kit.isAccessible(page, 'a confirmation');
    await kit.shoot(page, 'discard');
    await press(page, 'Discard');
    await kit.sees(page, 'main h1', /^1 broker$/);
    await closed(page);
  }
}

async function secondEditor(page) {
  await edit(page, 'revenue', (text) => `${text}description: Mine.\n`);
  await press(page, 'Dry run');
  await kit.button(page, 'Apply the change').waitFor();
  await apply(`${WINDOWED}description: Theirs.\n`);
  await press(page, 'Apply the change');
  await kit.sees(page, '.form .notes', /Somebody has changed this job.*Theirs/s);
  kit.check((await declarationOf('revenue')).includes('Theirs'), 'the other change was overwritten');
  await kit.sees(page, 'main .source', /Theirs/);
  await kit.shoot(page, 'second-editor');

  await editorOf(page).fill(WINDOWED.replace('topic: revenue', 'topic: copy'));
  await press(page, 'Dry run');
  await kit.sees(page, '.form .warnings', /revenue would stay as it is/);
  await press(page, 'Create a second job');
  await kit.sees(page, '.detail h1', /^copy$/);
  await kit.sees(page, '.job-verdict', /^healthy/);
  await kit.request('DELETE', 'api/jobs/copy');
  await kit.sees(page, '.job-verdict', /^not found/);
}

async function completions(page) {
  await page.goto(`${kit.address}#/query?sql=SELECT+1+FROM+orders`);
  await kit.sees(page, '.field-list', /amount/);
  const editor = page.getByLabel('SQL statement');
  for (const [typed, keys, expected] of [
    ['s', ['Enter'], 's\n'],
    ['s', ['ArrowDown', 'ArrowUp', 'Enter'], 'shop'],
    ['o ORDER BY o.am', ['Tab'], 'o ORDER BY o.amount'],
  ]) {
    await editor.fill('SELECT 1 FROM orders ');
    await editor.pressSequentially(typed);
    await page.locator('.completions').waitFor();
    for (const key of keys) await editor.press(key);
    const value = await editor.inputValue();
    kit.check(value === `SELECT 1 FROM orders ${expected}`, `${typed} and ${keys} made: ${value}`);
  }
}

async function chooseFile(page, topic, rows) {
  await page.goto(`${kit.address}#/topics/${topic}`);
  await kit.sees(page, '.detail h1', new RegExp(`^${topic}$`));
  await press(page, 'Import a file');
  await page.getByLabel('File', { exact: true }).setInputFiles({ name: 'a.csv', mimeType: 'text/csv', buffer: Buffer.from(rows) });
}

async function importPreview(page) {
  const rows = 'at,amount\n2020-01-01T00:00:00Z,1\n';
  await kit.request('POST', 'api/topics', { name: 'keyed', configs: { 'cleanup.policy': 'compact' } });
  await chooseFile(page, 'keyed', rows);
  await kit.sees(page, '.refusal', /is compacted/);
  await chooseFile(page, 'clicks', rows);
  await kit.sees(page, '.import', /clicks then has unlimited retention/);
  const { configs } = await kit.request('GET', 'api/topics/clicks/configs');
  kit.check(!configs.some(({ is_own }) => is_own), 'the preview has changed the topic');
  await kit.shoot(page, 'import-preview');
}

async function ambiguousImport(page) {
  await page.keyboard.press('Escape');
  await chooseFile(page, 'clicks', 'day;amount\n01/02/2026;1,200\n');
  await press(page, 'Use --date-order dmy', 'Use --decimal comma');
  await kit.sees(page, '.import pre', /2026-02-01.*1\.2/);
}

async function deletedJob(page) {
  await page.goto(`${kit.address}#/jobs/totals`);
  await press(page, 'Delete');
  await page.getByLabel('Also delete its rules in limits').check();
  await kit.shoot(page, 'delete-job');
  await press(page, 'Delete the job');
  await closed(page);
  await page.goto(`${kit.address}#/alerts`);
  await kit.sees(page, '.changes [data-state=resolved]', /Many.*its rule was deleted/);
  await kit.sees(page, 'main h1', /^No rule is declared yet$/);
}

async function cancelledImport(page) {
  const count = 200_000;
  await kit.request('POST', 'api/topics', { name: 'long' });
  const rows = `n\n${Array.from({ length: count }, (_, n) => n).join('\n')}\n`;
  await chooseFile(page, 'long', rows);
  const sent = page.waitForRequest(/import.*dry_run=false/);
  await press(page, 'Import 200,000 records');
  await sent;
  while (!(await kit.request('GET', 'api/topics/long')).bytes);
  await press(page, 'Cancel');
  // A dry run waits until the import before it has ended.
  const { imported } = await kit.request('POST', 'api/topics/long/import?name=a.csv&dry_run=true', rows, {});
  kit.check(imported > 0, 'all rows were written');
}

async function rules(page) {
  await apply(WINDOWED);
  await page.goto(`${kit.address}#/jobs/revenue`);
  for (const [threshold, name] of [['100', 'RevenueHigh'], ['200', 'RevenueHigh2']]) {
    await press(page, 'Add an alert');
    await page.getByLabel('Notify').selectOption('ops');
    await editorOf(page).fill(`${await editorOf(page).inputValue()}    for: 2m\n`);
    await page.getByLabel('Threshold').fill(threshold);
    await kit.shoot(page, 'rule-receiver');
    await press(page, 'Add the alert');
    await kit.sees(page, 'main .source', new RegExp(`alert: ${name}\n +expr: revenue > ${threshold}\n +notify: \\[ops]\n +for: 2m`));
  }
}

async function settings(page) {
  await page.goto(`${kit.address}#/topics/orders?tab=Settings`);
  await kit.sees(page, '.figures', /^records6/);
  await press(page, 'Edit retention.ms');
  await page.getByLabel('retention.ms', { exact: true }).fill('1h');
  await press(page, 'Save');
  await kit.sees(page, '.form .notes', /deletes the records that are older than 1h/);
  await kit.shoot(page, 'setting');
  await press(page, 'Save anyway');
  await kit.sees(page, '.settings tr', /^retention\.ms3600000topic/);
}

async function wholeRecord(page) {
  const value = `${'é'.repeat(5000)}<b>end`;
  await page.goto(`${kit.address}#/topics/clicks`);
  await press(page, 'Send a record');
  await page.getByLabel('Value').fill(value);
  await page.getByLabel('Headers').fill('trace: a:b');
  await press(page, 'Send');
  await page.locator('.records tbody td').first().click();
  await kit.sees(page, '.records', /trace: a:b/);
  await press(page, 'Show all');
  await kit.sees(page, '.records', /é<b>end/);
  const download = page.waitForEvent('download');
  await press(page, 'Download');
  kit.check((await readFile(await (await download).path(), 'utf8')) === value, 'the download is not the value');
}

async function group(page) {
  await page.goto(`${kit.address}#/groups/billing`);
  await press(page, 'Reset offsets', 'Dry run');
  await kit.sees(page, '.form .notes', /2 partitions would get a first offset/);
  await page.getByLabel('Partition', { exact: true }).fill('2');
  await press(page, 'Dry run', 'Reset the offsets');
  await kit.sees(page, '.detail tbody', /^clicks 0(?!.*clicks 1).*clicks 2/);
  await press(page, 'Delete', 'Delete the group');
  await closed(page);
  kit.check((await fetch(`${kit.address}api/groups/billing`)).status === 404, 'the group is still there');
}

async function deletion(page) {
  await page.goto(`${kit.address}#/topics/revenue`);
  await kit.sees(page, '.detail h1', /^revenue$/);
  await press(page, 'Delete');
  await kit.sees(page, '.refusal', /delete the job/);
  await page.goto(`${kit.address}#/topics/orders`);
  await kit.sees(page, '.detail h1', /^orders$/);
  await press(page, 'Delete');
  await kit.sees(page, '.form .notes', /This stops job revenue/);
  await page.getByLabel('Type its name').fill('order');
  await press(page, 'Delete the topic');
  await kit.sees(page, '.refusal', /not the name/);
  await kit.isAccessible(page, 'the deletion of a topic');
  await kit.shoot(page, 'delete-topic');
  await page.getByLabel('Type its name').fill('orders');
  await press(page, 'Delete the topic');
  await closed(page);
  kit.check((await fetch(`${kit.address}api/topics/orders`)).status === 404, 'the topic is still there');
}
