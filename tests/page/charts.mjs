// A dashboard over a day, in which each of eight shops sells for its number in euros each minute.

import { readFile } from 'node:fs/promises';

const [FROM, MINUTE, DAY] = [Date.parse('2026-01-01T00:00Z'), 60_000, 86_400_000];
const SHOPS = ['amber', 'birch', 'cedar', 'dune', 'elm', 'fir', 'gale', ''];

const JOB = `topic: sales
from: { topic: orders }
time: { field: at }
group_by: [shop]
window: { tumbling: 1m }
aggregate: { revenue: sum(amount), orders: count(*), fees: sum(fee) }
`;
const BOARD = `dashboard: shop
range: 6h
charts:
  - { topic: sales, type: figure, column: revenue, unit: EUR, title: Revenue }
  - { topic: sales, type: figure, column: fees, title: Fees }
  - { topic: sales, column: revenue, unit: EUR, stack: true, title: Stack }
  - { topic: sales, column: revenue, unit: EUR, largest: 8, title: Lines }
  - { topic: sales, type: bars, columns: [revenue, orders], largest: 8, title: Bars }
  - { topic: sales, type: table, largest: 8, title: Table }
`;

/** The helpers of `browser.mjs`. */
let kit;

const over = (length) => `#/?board=shop&from=${FROM}&to=${FROM + length}`;
const panel = (page, title) => page.locator('main .panel', { has: page.getByRole('heading', { name: title, exact: true }) });
const rangeOf = (page) => new URLSearchParams(page.url().split('?')[1]);

export async function charts(helpers) {
  kit = helpers;
  const minutes = Array.from({ length: DAY / MINUTE + 10 }, (_, i) => FROM + i * MINUTE);
  const orders = minutes.flatMap((at) => SHOPS.map((shop, i) => JSON.stringify({ at, shop, amount: i + 1, fee: 0.1 })));
  await kit.request('POST', 'topics/orders', orders.join('\n'), { 'content-type': 'application/x-ndjson' });
  await kit.request('POST', 'api/jobs', { declaration: JOB });
  await kit.request('POST', 'api/dashboards', { declaration: BOARD });
  const page = await kit.open([1440, 900], { locale: 'en-US', timezoneId: 'UTC' }, over(DAY));
  for (const step of [values, pointing, zooming, arranging, localRange, touching, walls]) await step(page);
}

async function values(page) {
  await kit.sees(page, '.panel', /^Revenue€51,840total, Jan 1, 2026, 00:00 – Jan 2, 2026, 00:00/);
  /** Each line has its last value, and its total over so many minutes. */
  const legend = (minutes) => {
    const lines = Object.entries({ '\\(empty\\)': 8, gale: 7, fir: 6, elm: 5, dune: 4, others: 6 });
    const total = (euros) => (minutes * euros < 10_000 ? (minutes * euros).toLocaleString('en-US') : `${((minutes * euros) / 1000).toFixed(1)}K`);
    return `total${lines.map(([name, euros]) => `${name}€${euros}€${total(euros)}`).join('')}3 smaller groups`;
  };
  await kit.sees(page, '.beside', new RegExp(`${legend(1440)}mean per 1\\smin · stacked$`));
  await kit.looksWell(page, 'a day');
  await kit.isAccessible(page, 'a day');
  await kit.shoot(page, 'charts-day');
  const download = page.waitForEvent('download');
  await kit.button(page, 'Download Fees as CSV').click();
  const csv = await readFile(await (await download).path(), 'utf8');
  kit.check(csv.includes(',1152,'), `the sum has noise: ${csv}`);
  // The results fill only a part of the only step that has any.
  await page.goto(`${kit.address}#/?board=shop&from=${FROM - 10 * DAY}&to=${FROM + 60 * MINUTE}`);
  await kit.sees(page, '.beside', /\(empty\)€8€480gale€7€420.*others€6€360/);
  await page.goto(kit.address + over(30 * MINUTE));
  await kit.sees(page, '.beside', new RegExp(`${legend(30)}stacked$`));
}

async function pointing(page) {
  await panel(page, 'Lines').locator('.u-over').hover();
  await kit.sees(page, '.tooltip:not([hidden])', /00:1\d\(empty\)€8.*amber€1$/);
  kit.check((await page.locator('.tooltip:visible').count()) === 1, 'other charts have a tooltip too');
  await kit.shoot(page, 'charts-tooltip');
  await panel(page, 'Lines').getByRole('button', { name: 'Show only birch' }).click();
  await panel(page, 'Lines').locator('.u-over').hover();
  await kit.sees(page, '.tooltip:not([hidden])', /00:1\dbirch€2$/);
}

async function zooming(page) {
  const entries = () => page.evaluate(() => history.length);
  const [before, area] = [await entries(), panel(page, 'Stack').locator('.u-over')];
  const { x, y, width } = await area.boundingBox();
  await page.mouse.move(x + width / 3, y + 20);
  await page.mouse.down();
  await page.mouse.move(x + (2 * width) / 3, y + 20, { steps: 3 });
  await page.mouse.up();
  const minutes = Math.round((rangeOf(page).get('from') - FROM) / MINUTE);
  kit.check(minutes === 10 && (await entries()) === before + 1, `the zoom begins after ${minutes} minutes, or has several entries`);
  await area.dblclick();
  kit.check(!rangeOf(page).has('from') && (await page.locator('.drawer').isHidden()), 'a double click does not reset the zoom');

  // A dashboard that is chosen has its own range.
  for (const name of ['All topics', '1 h', 'shop']) await kit.button(page, name).click();
  await kit.sees(page, '.ranges [aria-pressed=true]', /^6 h$/);
}

async function arranging(page) {
  await kit.button(page, 'Change').click();
  const frames = page.locator('.framed');
  await frames.nth(0).dragTo(frames.nth(2));
  await kit.sees(page, '.arranging .charts', /^[^L]*Fees.*Stack.*Revenue.*Lines/);
  const text = await page.getByLabel('Dashboard in YAML').inputValue();
  kit.check(/Fees.*Stack.*title: Revenue.*Lines/s.test(text), `the YAML is not as arranged:\n${text}`);

  for (const [x, y, size] of [[100, 0, 'wide'], [0, 60, 'large'], [-100, 0, 'normal']]) {
    const grip = kit.button(page, 'Resize: Stack');
    await grip.hover();
    const box = await grip.boundingBox();
    await page.mouse.down();
    await page.mouse.move(box.x + x + box.width / 2, box.y + y + box.height / 2, { steps: 3 });
    await page.mouse.up();
    await kit.sees(page, '.arranging [role=status]', new RegExp(`^Resized to ${size}`));
    const line = (await page.getByLabel('Dashboard in YAML').inputValue()).match(/.*Stack.*/)[0];
    kit.check((line.match(/size: (\w+)/)?.[1] ?? 'normal') === size, `the chart is not ${size}: ${line}`);
  }
  await page.keyboard.press('Enter');
  await kit.sees(page, '.framed[data-size=wide]', /Stack/);
  await kit.shoot(page, 'charts-resized');
  await page.context().close();
}

async function localRange() {
  const page = await kit.open([1440, 900], { timezoneId: 'Asia/Kolkata' }, '#/?board=shop');
  const [field, yaml] = ['Time range', 'Dashboard in YAML'].map((label) => page.getByRole('dialog').getByLabel(label));
  await kit.button(page, 'Change').click();
  await field.fill('now-90m');
  kit.check((await yaml.inputValue()).includes('range: 90m\n'), 'now-90m is not understood');
  await field.fill('2026-01-01 05:30 to 2026-01-02 05:30');
  await kit.button(page, 'Save').click();
  await kit.sees(page, 'main .numbers', /^€51,840$/);
  await kit.button(page, 'Change').click();
  const shown = await field.inputValue();
  kit.check(shown === '2026-01-01 05:30:00 to 2026-01-02 05:30:00', `the range is not in local time: ${shown}`);
  await page.context().close();
}

async function touching() {
  const page = await kit.open([390, 844], { isMobile: true, hasTouch: true }, over(DAY));
  const area = panel(page, 'Stack').locator('.u-over');
  await kit.sees(page, '.legend', /others/);
  await area.scrollIntoViewIfNeeded();
  await kit.looksWell(page, 'a phone');
  await kit.shoot(page, 'charts-phone');
  const { x, y } = await area.boundingBox();
  const device = await page.context().newCDPSession(page);
  for (const [type, by] of [['touchStart', 50], ['touchMove', 100], ['touchMove', 150], ['touchEnd']])
    await device.send('Input.dispatchTouchEvent', { type, touchPoints: by ? [{ x: x + by, y: y + 60 }] : [] });
  await page.waitForURL(() => rangeOf(page).get('from') > FROM);
  await page.context().close();
}

async function walls() {
  const page = await kit.open([1366, 768], { colorScheme: 'dark' }, over(DAY));
  await kit.button(page, 'Wall display').click();
  await kit.sees(page, '.bars', /amber/);
  await kit.sees(page, '.values table', /amber/);
  /** Nothing may reach beyond its panel, and no panel beyond the screen. */
  const fits = () =>
    document.scrollingElement.scrollHeight <= innerHeight &&
    [...document.querySelectorAll('.panel')].every((it) => it.scrollHeight <= it.clientHeight + 1 && it.clientHeight > innerHeight / 10);
  for (const [width, height] of [[1366, 768], [1920, 1080], [3840, 2160]]) {
    await page.setViewportSize({ width, height });
    await kit.until(page, fits, null, 10_000);
    // The axis grows with the type.
    await kit.until(page, () => document.querySelector('.u-axis').offsetHeight > 1.5 * parseFloat(getComputedStyle(document.body).fontSize));
    await kit.shoot(page, `charts-wall-${height}`);
  }
}
