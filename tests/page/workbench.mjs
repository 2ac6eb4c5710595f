// From a topic through a query to a job with a firing alert, and the other actions of the page.
// The broker has an empty topic `orders`, and a group `billing` with offsets for it.

const LONG_ID = '9007199254740993';
const MINUTES = 12;

/** The helpers of `browser.mjs`. */
let kit;

const button = (page, name) => page.getByRole('button', { name, exact: true });
const sees = (page, selector, pattern) => kit.until(page, kit.says, [selector, pattern], 20_000);
const closed = (page) => page.locator('dialog.form').waitFor({ state: 'detached' });

async function look(page, name) {
  await kit.looksWell(page, name);
  await kit.shoot(page, `workbench-${name}`);
}

/** Each of these runs against a broker of its own. */
const SCENARIOS = {
  job: [query, (page) => sharedAddress(page.url()), saveWithAlert, changeJob],
  topics: [topicActions, resetOffsets, cutAndCancelled, detectedCsv, droppedFile],
  ranges: [resultsOutsideTheRange],
};

export async function workbench(helpers, scenario) {
  kit = helpers;
  await produceOrders();
  const page = await kit.open([1440, 900], {}, '#/topics/orders');
  for (const step of SCENARIOS[scenario]) await step(page);
  // The browser logs the refusals that the test provokes.
  const others = kit.complaints.filter((words) => !/status of 4\d\d/.test(words));
  kit.complaints.splice(0, Infinity, ...others);
}

async function produce(topic, lines, type = 'application/x-ndjson') {
  const headers = { 'content-type': type };
  const sent = await fetch(`${kit.address}topics/${topic}`, {
    method: 'POST',
    headers,
    body: lines.join('\n'),
  });
  kit.check(sent.ok, `records were refused: ${await sent.text()}`);
}

/** Two orders a minute. Those of birch grow beyond 100, and stay there. */
function produceOrders() {
  const now = Date.now();
  const lines = Array.from({ length: MINUTES + 1 }, (_, i) => {
    const time = new Date(now - (MINUTES - i) * 60_000).toISOString();
    const order = (shop, amount) =>
      `{"id":${LONG_ID},"time":"${time}","shop":"${shop}","amount":${amount}}`;
    return [order('<b>amber</b>', 20 + (i % 3) * 10), order('birch', 15 * i)];
  });
  return produce('orders', lines.flat());
}

async function query(page) {
  await page.getByRole('link', { name: 'Query this topic' }).click();
  await sees(page, '.field-list', /amount/);
  await page.getByLabel('Record format').selectOption('text');
  await sees(page, '.field-list', /^(?!.*amount).*value/s);
  await page.getByLabel('Record format').selectOption('');
  await sees(page, '.field-list', /amount/);
  await button(page, 'Run').click();
  await sees(page, '.outcome td', new RegExp(`^${LONG_ID}$`));
  await sees(page, '.outcome td', /^<b>amber<\/b>$/);
  await look(page, 'rows');

  const editor = page.getByLabel('SQL statement');
  await editor.fill('SELECT shop FROM orders\nWHERE amount > > 1');
  await sees(page, '.diagnostics [data-error]', /^Line 2/);
  await page.locator('.code u[data-error]').waitFor({ state: 'attached' });
  await sees(page, '.outcome[data-outdated]', /changed since/);
  await editor.fill('SELECT shop, sum(amout) AS revenue FROM orders GROUP BY shop');
  await sees(page, '.code u:not([data-error])', /^amout$/);
  await look(page, 'unknown-field');

  await editor.fill('SELECT shop, sum(amount) AS revenue FROM');
  await editor.pressSequentially(' or');
  await editor.press('Tab');
  await editor.pressSequentially(' GROUP BY s');
  await sees(page, '.completions [aria-selected]', /^shop/);
  await look(page, 'completion');
  await editor.press('Tab');
  const typed = await editor.inputValue();
  kit.check(typed.endsWith('FROM orders GROUP BY shop'), `completion made: ${typed}`);
  await editor.press('Control+Enter');
  await sees(page, '.outcome', /2 rows\..*birch1170/);

  await button(page, 'per minute').click();
  await page.locator('.outcome .u-over').waitFor();
  await sees(page, '.outcome .legend', /birch180/);
  await sees(page, '.command', /^streamgauge sql .*TUMBLE/s);
  await look(page, 'chart');
}

/** An address fills in the statement, and runs nothing. */
async function sharedAddress(url) {
  const devices = {
    dark: [[1280, 800], { colorScheme: 'dark' }],
    phone: [[390, 844], { isMobile: true, hasTouch: true, deviceScaleFactor: 2 }],
  };
  for (const [name, [size, options]] of Object.entries(devices)) {
    const page = await kit.open(size, options, new URL(url).hash);
    await sees(page, '.field-list', /amount/);
    await sees(page, '.outcome[data-state=idle]', /Ctrl\+Enter/);
    await button(page, 'Run').click();
    await page.locator('.outcome .u-over').waitFor();
    await look(page, name);
    await page.context().close();
  }
}

async function saveWithAlert(page) {
  await button(page, 'Save as job').click();
  await sees(page, '.form .notes', /none would be late/);
  await page.getByLabel('Name of the job').fill('revenue');
  await look(page, 'save');
  await button(page, 'Create the job').click();
  await sees(page, '.detail h1', /^revenue$/);
  await sees(page, '.panel .legend', /birch1\d\d/);
  await sees(page, '.source', /^topic: revenue$/m);

  await button(page, 'Add an alert').click();
  await page.getByLabel('Threshold').fill('100');
  await sees(page, '.backtest', /would have fired once.*birch/);
  await look(page, 'alert');
  await button(page, 'Add the alert').click();
  await sees(page, 'dialog [data-warn]', /would notify nobody.*receivers: \{ ops/);
  await look(page, 'unheard');
  await button(page, 'Add the alert anyway').click();
  await sees(page, '.source', /expr: revenue > 100/);
  await sees(page, 'nav .count:not([hidden])', /^1$/);
  await look(page, 'job');
  await button(page, '30 d').click();
  await page.locator('.panel .part[aria-busy=false]').waitFor();
  await sees(page, '.panel .legend', /birch\d/);
  await look(page, 'month');
  await button(page, '15 min').click();
}

async function changeJob(page) {
  await page.locator('.actions').getByText('Pause').click();
  await sees(page, '.form [data-warn]', /^This stops rule \S+ of revenue-alerts\.$/);
  await button(page, 'Pause the job').click();
  await sees(page, '.answer', /The job is paused/);
  await button(page, 'Resume').click();
  await sees(page, '.actions', /Pause/);

  await button(page, 'Change').click();
  const editor = page.getByLabel('Declaration in YAML');
  const declaration = await editor.inputValue();
  await editor.fill(`${declaration.trimEnd()}\ndescriptoin: Per shop.\n`);
  await button(page, 'Dry run').click();
  await sees(page, '.form .diagnostics', /descriptoin/);
  await editor.fill('topic: unique\nfrom: { topic: orders }\ndistinct: { by: [id] }\n');
  await button(page, 'Dry run').click();
  await sees(page, '.form .warnings', /unique would be created.*set distinct\.within/s);
  await editor.fill(`${declaration.trimEnd()}\ndescription: Per shop.\n`);
  await button(page, 'Dry run').click();
  await sees(page, '.form .warnings', /revenue would change/);
  await look(page, 'change');
  await button(page, 'Apply the change').click();
  await sees(page, '.source', /description: Per shop/);

  await page.locator('.detail h2').getByRole('link', { name: 'revenue-alerts' }).click();
  await sees(page, '.source', /^topic: revenue-alerts/);
  await sees(page, '.detail h1', /^revenue-alerts$/);
  await button(page, 'Delete').click();
  await sees(page, '.form [data-warn]', /^This stops rule/);
  await button(page, 'Delete the job').click();
  await sees(page, 'aside h1 small', /^1$/);
}

async function topicActions(page) {
  await page.goto(`${kit.address}#/topics/orders`);
  await page.getByLabel('Offset or time').fill('24');
  await button(page, 'Go').click();
  await sees(page, '.sought', /^2 records from offset 24/);
  await look(page, 'topic');
  await page.getByLabel('Offset or time').fill('2020-01-01 12:00');
  await button(page, 'Go').click();
  await sees(page, '.sought', /^26 records from Jan 1, 2020/);
  await button(page, 'Fields').click();
  await sees(page, '.facts tr', /^amountnumber100%/);
  await button(page, 'Settings').click();
  await sees(page, '.facts tr', /^retention\.ms/);

  await button(page, 'New topic').click();
  await page.getByLabel('Name', { exact: true }).fill('orders');
  await button(page, 'Create the topic').click();
  await sees(page, '.refusal', /exists/);
  await page.getByLabel('Name', { exact: true }).fill('clicks');
  await button(page, 'Create the topic').click();
  await sees(page, '.detail h1', /^clicks$/);
  await button(page, 'Send a record').click();
  await page.getByLabel('Value').fill('{"page":"<i>home</i>"}');
  await button(page, 'Send').click();
  await sees(page, '.records', /<i>home<\/i>/);
}

async function resetOffsets(page) {
  await page.goto(`${kit.address}#/groups/billing`);
  await button(page, 'Reset offsets').click();
  await page.getByLabel('Reset to').selectOption('latest');
  await button(page, 'Dry run').click();
  await sees(page, '.form .notes', /would skip 26 offsets/);
  await look(page, 'offsets');
  await button(page, 'Reset the offsets').click();
  await closed(page);
  await sees(page, '.detail tbody tr', /^orders 00.*2626nobody$/);
}

async function cutAndCancelled(page) {
  await produce(
    'clicks',
    Array.from({ length: 10_050 }, (_, n) => `{"n":${n}}`),
  );
  await page.goto(`${kit.address}#/query?sql=SELECT+n+FROM+clicks`);
  await button(page, 'Run').click();
  await sees(page, '.outcome[data-state=cut]', /Incomplete: the row limit/);
  await look(page, 'cut');

  // The request is held, so that the query cannot end first.
  await page.route('**/api/queries', () => {});
  await button(page, 'Run').click();
  const aborted = page.waitForEvent('requestfailed', (request) =>
    request.url().endsWith('/queries'),
  );
  await button(page, 'Cancel').click();
  await aborted;
  await sees(page, '.outcome', /^The query was cancelled\.$/);
}

const OLD_JOB = `topic: old-sales
from: { topic: archive }
time: { field: time, idle_timeout: 1s }
group_by: [shop]
window: { tumbling: 1m }
aggregate: { revenue: sum(amount) }
`;
const OLD_DASHBOARD = 'dashboard: old\ncharts: [{ topic: old-sales, groups: amb }]\n';

async function post(path, body) {
  const headers = { 'content-type': 'application/json' };
  const request = { method: 'POST', headers, body: JSON.stringify(body) };
  const response = await fetch(`${kit.address}api/${path}`, request);
  kit.check(response.ok, `${path}: ${await response.text()}`);
}

/** Amber has a sale three days ago, and birch one two days ago. */
async function resultsOutsideTheRange(page) {
  const sale = (days, shop, amount) =>
    produce('archive', [JSON.stringify({ time: Date.now() - days * 86_400_000, shop, amount })]);
  await sale(3, 'amber', 7);
  await post('jobs', { declaration: OLD_JOB });
  await post('dashboards', { declaration: OLD_DASHBOARD });

  // The backtest follows results that arrive while its dialog is open.
  await page.goto(`${kit.address}#/jobs/old-sales`);
  await button(page, 'Add an alert').click();
  await page.getByLabel('Threshold').fill('100');
  await sees(page, '.backtest', /would not have fired/);
  await sale(2, 'birch', 500);
  await sees(page, '.backtest', /would have fired once.*birch/);
  await page.keyboard.press('Escape');
  await closed(page);

  const future = `from=${Date.now() + 3_600_000}&to=${Date.now() + 7_200_000}`;
  const views = {
    job: ['#/jobs/old-sales', 'birch'],
    overview: ['#/', 'birch'],
    dashboard: ['#/?board=old', 'amber'],
    earlier: ['#/jobs/old-sales?from=1000000000000&to=1000000900000', 'birch'],
    later: [`#/jobs/old-sales?${future}`, 'birch'],
  };
  for (const [name, [hash, shop]] of Object.entries(views)) {
    await page.goto(kit.address + hash);
    const panel = page.locator('.panel', { hasText: 'old-sales' });
    await panel.getByText('No results in this time range').waitFor();
    await look(page, `outside-${name}`);
    await panel.getByRole('button', { name: 'Go to the results' }).click();
    await panel.locator('.legend li', { hasText: shop }).waitFor();
    await panel.locator('.outside').waitFor({ state: 'hidden' });
    await look(page, `outside-${name}-found`);
  }
}

/** CSV needs no typing, its columns can be changed, and the job gets them. */
async function detectedCsv(page) {
  const at = new Date().toISOString();
  await produce('sales', ['id;amount;at', `007;1.5;${at}`, `008;2;${at}`], 'text/csv');
  await page.goto(`${kit.address}#/query?sql=SELECT+sum(amount)+AS+total+FROM+sales`);
  // A test before this one holds the requests for queries.
  await page.unrouteAll();
  await page.reload();
  await sees(page, '.field-list', /amountnumber.*A job needs from: \{ topic: sales, format: \{ csv/s);
  await sees(page, '.toolbar option:checked', /^Detected: CSV$/);
  await button(page, 'Run').click();
  await sees(page, '.outcome td', /^3\.5$/);
  await look(page, 'detected');
  await button(page, 'Save as job').click();
  await sees(page, '.form .notes', /none would be late/);
  const declaration = await page.getByLabel('Declaration in YAML').inputValue();
  const format = '{ csv: [id, amount: number, at], delimiter: ";" }';
  kit.check(declaration.includes(format), `the job lacks its format: ${declaration}`);
  await page.keyboard.press('Escape');
  await closed(page);

  await page.getByLabel('Record format').selectOption('csv');
  const columns = page.getByLabel('Columns or pattern');
  await columns.fill((await columns.inputValue()).replace('id,', 'id: number,'));
  await columns.press('Enter');
  await sees(page, '.field-list', /idnumber/);
  await sees(page, '.command', /--format '\{ csv: \[id: number, /);
  await look(page, 'columns');
}

async function droppedFile(page) {
  const dataTransfer = await page.evaluateHandle(() => {
    const transfer = new DataTransfer();
    const rows = 'day;<b>net sum</b>\n2026-01-30;950\n2026-01-31;1.200\n';
    transfer.items.add(new File([rows], 'bank 1.csv'));
    return transfer;
  });
  await page.goto(`${kit.address}#/jobs`);
  await page.dispatchEvent('main', 'drop', { dataTransfer });
  await sees(page, '.form .refusal', /'1\.200'.*--decimal comma/);
  await page.getByLabel('Flags').fill("--decimal comma --type '<b>net sum</b>=number'");
  await button(page, 'Check the file').click();
  await sees(page, '.import tr', /^<b>net sum<\/b>numberdecimal comma/);
  await look(page, 'import');
  await button(page, 'Import 2 records').click();
  await sees(page, '.import', /into bank_1; created topic/);
  await button(page, 'Open the topic').click();
  await sees(page, '.records', /1,?200/);
}
