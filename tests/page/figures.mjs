// The visits of `figures.rs`. Three services each have 2,500 requests a minute.

import assert from 'node:assert/strict';
import { readFile } from 'node:fs/promises';

const SCENARIOS = {
  charts: [digits, dashboard, downloads],
  choices: [typedRange, severalValues, editor],
  lists: [alerts, postedAlert, topic],
};

export async function figures(kit, scenario) {
  const page = await kit.open([1440, 1200], { locale: 'en-US', timezoneId: 'Asia/Tokyo' }, '#/links');
  const sees = (selector, pattern) => kit.until(page, kit.says, [selector, pattern]);
  const button = (name) => page.getByRole('button', { name, exact: true });
  const go = (hash) => page.goto(kit.address + hash);
  for (const step of SCENARIOS[scenario]) await step({ ...kit, page, sees, button, go });
}

/** Whatever the unit and the size, what is written compares as the numbers do. */
async function digits({ page }) {
  const wrong = await page.evaluate(async () => {
    const { against, axis, unrounded } = await import('./format.js');
    const { formatOf } = await import('./units.js');
    const sizes = { K: 1e3, M: 1e6, bn: 1e9, B: 1, kB: 1e3, MB: 1e6, GB: 1e9 };
    Object.assign(sizes, { ms: 1e-3, s: 1, min: 60, h: 3600, d: 86_400 });
    const found = [];
    for (const unit of ['number', 'ratio', 'percent', 'bytes', 'seconds', 'EUR', '°C']) {
      const format = formatOf('x', { unit });
      const read = (text) => {
        const parts = [...text.replaceAll(',', '').matchAll(/([\d.]+(?:E-\d+)?)\s?([a-zA-Z]*)/g)];
        const size = parts.reduce((sum, [, n, suffix]) => sum + n * (sizes[suffix] ?? 1), 0);
        return +((text[0] === '-' ? -size : size) / (unit === 'ratio' ? 100 : 1)).toPrecision(14);
      };
      for (const mantissa of [1, -1, 1.2345, 3.6, 6, 7, 8.64, 9.995, 9.9999])
        for (let exponent = -7; exponent <= 7; exponent++) {
          const limit = Number(`${mantissa}e${exponent}`);
          if (read(unrounded(format, limit)) !== limit) found.push(`${unit}: ${limit} is rounded`);
          for (const gap of [0, 1e-9, -1e-9, 3e-5, -3e-5, 4e-3, -4e-3]) {
            const value = limit * (1 + gap);
            const shown = against(format, value, limit);
            if (Math.sign(read(shown) - limit) !== Math.sign(value - limit))
              found.push(`${unit}: ${value} beside ${limit} is ${shown}`);
          }
          const step = Number(`2.5e${exponent - 4}`);
          const ticks = [-1, 0, 1].map((i) => limit + i * step);
          const labels = axis(format, ticks);
          if (labels.some((label, i) => Math.abs(read(label) - ticks[i]) > step / 19))
            found.push(`${unit}: the ticks ${ticks} are ${labels}`);
        }
    }
    return found;
  });
  assert.deepEqual(wrong, []);
}

async function dashboard({ page, sees, go, until, looksWell, shoot }) {
  // A canvas cannot be read, so each notes the texts that are drawn on it.
  await page.evaluate(() => {
    const { fillText } = CanvasRenderingContext2D.prototype;
    CanvasRenderingContext2D.prototype.fillText = function (text, ...place) {
      (this.canvas.texts ??= new Set()).add(text);
      fillText.call(this, text, ...place);
    };
  });
  const hasTick = ([title, tick]) =>
    [...document.querySelectorAll('.panel canvas')].some(
      (it) => it.closest('.panel').textContent.startsWith(title) && it.texts?.has(tick),
    );
  await go('#/?board=health');
  await sees('.numbers', /^99\.96%$/);
  await sees('.numbers', /^0\.04%$/);
  await sees('.values tr', /^cart50$/);
  await sees('.legend li', /^cart1\.5\ss$/);
  await sees('.beside', /cart2,500.*stacked$/);
  await until(page, hasTick, ['Requests', '6,000']);
  await until(page, hasTick, ['Availability', '99.98%']);
  await looksWell(page, 'stacked and fitted charts');
  await shoot(page, 'figures');

  // Over a day, a step has several windows, whose medians have no exact combination.
  await go(`#/?board=health&from=${Date.parse('2026-01-01')}&to=${Date.parse('2026-01-02')}`);
  await sees('.panel', /^Latency.*mean of each step/);
}

async function downloads({ page, sees, button, go }) {
  async function download(name) {
    const click = button(`Download ${name} as CSV`).click();
    const [file] = await Promise.all([page.waitForEvent('download'), click]);
    assert.equal(file.suggestedFilename(), `${name}.csv`);
    return (await readFile(await file.path(), 'utf8')).split('\r\n');
  }
  assert.match((await download('Latency'))[1], /,1500\.25,".*mean of each step/);

  const [from, to] = ['2026-01-01T12:00:00.000Z', '2026-01-01T12:10:00.000Z'];
  await go(`#/?board=health&from=${Date.parse(from)}&to=${Date.parse(to)}`);
  await sees('.bars li', /^cart25,000$/);
  const totals = await download('Totals');
  assert.equal(totals[0], '\ufeff"from","to","service","column","value","note"');
  assert.ok(totals.includes(`"${from}","${to}","'=1+1,""é""","requests",25000,`), String(totals));
  const stacked = (await download('Requests')).slice(1, -1);
  assert.deepEqual(stacked.map((row) => row.split(',').at(-2)), Array(30).fill('2500'));

  // A cumulative window begins with its hour.
  await go(`#/jobs/so-far?from=${Date.parse(from)}&to=${Date.parse(to)}`);
  await sees('.legend .value', /^75K$/);
  assert.equal((await download('so-far')).at(-2), `"${from}","${to}","requests",75000,`);

  const cells = `9007199254740993 AS "=id", -1.5 AS a, '-1' AS b, ' @x' AS c, '007' AS d, '' AS e`;
  await go(`#/query?sql=${encodeURIComponent(`SELECT ${cells}, nullif(n, n) AS f FROM requests`)}`);
  await button('All records').click();
  await button('Run').click();
  const rows = await download('query');
  assert.equal(rows[0], `\ufeff"'=id","a","b","c","d","e","f"`);
  assert.deepEqual(rows.slice(1, -1), Array(60).fill(`9007199254740993,-1.5,"'-1","' @x","007","",`));
}

async function typedRange({ page, sees, go }) {
  async function type(from, to) {
    if (await page.getByRole('dialog').isHidden()) await page.locator('.ranges button').last().click();
    await page.getByLabel('From', { exact: true }).fill(from);
    await page.getByLabel('To', { exact: true }).fill(to);
    await page.keyboard.press('Enter');
  }
  await go('#/?board=health');
  await sees('.bars li', /^cart25,000$/);
  assert.equal(await page.getByRole('link', { name: 'Jobs' }).getAttribute('href'), '#/jobs?board=health');
  await type('2026-02-30', 'now');
  await sees('.refusal', /2026-02-30” is not a time/);
  await type('now', 'now-1h');
  await sees('.refusal', /^From must be earlier/);
  await type('now-1h30m', 'now');
  await page.reload();
  await sees('.ranges [aria-pressed=true]', /^90m…$/);
  await type('2026-01-01 21:02', '2026-01-01T12:05Z');
  await sees('.bars li', /^cart7,500$/);
}

async function severalValues({ page, sees, button }) {
  await button('Choose several values of service').click();
  await page.getByRole('checkbox', { name: 'cart' }).check();
  await page.getByRole('checkbox', { name: '=1+1' }).check();
  await button('Show').click();
  await page.reload();
  await sees('.bars', /^((cart|=1\+1,"é")7,500){2}$/);
  await page.getByRole('link', { name: 'Totals' }).click();
  await sees('.detail .legend', /^((cart|=1\+1,"é")2,5007,500){2}$/);
  await button('service: cart').click();
  await sees('.detail .legend', /^=1\+1,"é"2,5007,500$/);
}

async function editor({ address, page, sees, button, go }) {
  await go('#/?board=health');
  await button('Change').click();
  await page.getByRole('textbox', { name: 'Time range' }).fill('6h');
  for (const [chart, before, after] of [['Requests', 'stacked', 'fitted'], ['Latency', 'zero', 'stacked']]) {
    await button(`Edit: ${chart}`).click();
    assert.equal(await page.getByLabel('Axis').inputValue(), before);
    await page.getByLabel('Axis').selectOption(after);
    await button('Done').click();
    await page.getByLabel('Axis').waitFor({ state: 'detached' });
  }
  await button('Save').click();
  await sees('.ranges [aria-pressed=true]', /^6 h$/);
  const { declaration } = await (await fetch(`${address}api/dashboards/health`)).json();
  assert.match(declaration, /range: 6h\n.*requests, zero: false }.*median_ms, stack: true, /s);
}

async function alerts({ page, sees, go }) {
  await go('#/');
  await sees('.alerts-now', /^4 alerts are firingUnavailablepage.*Bare.*2 more/);
  assert.match(await page.title(), /^\(4\) Unavailable/);
  await go('#/alerts');
  await sees('.alert-rows', /^Unavailable.*Bare.*Slow.*Aside/);
  await sees('.alert .value', /^up 0\.9996, below 0\.9999$/);
  await sees('.alert .value', /^slowest_ms 1,500\.3, above 1,500$/);
}

/** Sends an alert as Prometheus does. */
export async function postAlert(address) {
  const alert = {
    labels: { alertname: 'TargetDown', severity: 'critical', instance: '<b>db:9100' },
    annotations: { summary: 'The database is not scraped' },
    generatorURL: `${address}graph`,
  };
  const request = { method: 'POST', headers: { 'content-type': 'application/json' } };
  const sent = await fetch(`${address}api/v2/alerts`, { ...request, body: JSON.stringify([alert]) });
  assert.ok(sent.ok, await sent.text());
}

async function postedAlert({ address, page, sees, go }) {
  await postAlert(address);
  await go('#/');
  await page.locator('.alerts-now a', { hasText: 'TargetDown' }).click();
  await sees('.alert-filter', /^1 of 5 alerts$/);
  await sees('.alert', /^TargetDowncriticalinstance <b>db:9100for .*The database is not scraped/);
  assert.equal(await page.getByRole('link', { name: 'Source' }).getAttribute('href'), `${address}graph`);
  await page.locator('.alert button', { hasText: 'Silence' }).click();
  await sees('.matched', /^1 active alert matches/);
  await page.locator('dialog[open] .main').click();
  await sees('.alert[data-state=silenced]', /^TargetDown/);
}

async function topic({ page, sees, button, go }) {
  await go('#/topics/wide?tab=Consumers');
  await sees('.pane tbody', /^bothconsumer01.*otherconsumer00/);
  await button('Partitions').click();
  await sees('.pane', /^All replicas are in sync\./);
  assert.deepEqual((await page.locator('.pane td:nth-child(6)').allTextContents()).sort(), ['0', '0', '1']);

  // Only the lag in this topic counts.
  await go('#/topics/requests?tab=Consumers');
  await sees('.pane', /^1 group has.*bothconsumer060/);
  await page.getByRole('link', { name: 'both' }).click();
  await sees('.answer', /61 records/);
}
