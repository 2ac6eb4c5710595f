// Runs axe-core on the views and dialogs, with the data of `figures.rs`.

import { postAlert } from './figures.mjs';

const SIZES = { laptop: [1440, 900], phone: [390, 844] };
const RANGE = `from=${Date.parse('2026-01-01T12:00Z')}&to=${Date.parse('2026-01-01T12:10Z')}`;
const SQL = "SELECT service, sum(n) AS n FROM requests GROUP BY service, TUMBLE(at, INTERVAL '1' MINUTE)";

/** A name, an address unless it is the previous one, the buttons to press, and what then appears. */
const VIEWS = [
  ['overview', `#/?${RANGE}`, [], '.legend li'],
  ['finder', null, ['Find'], '.found a'],
  ['range', null, ['Other…'], 'dialog[open]'],
  ['wall', '#/?board=health&wall=1', [], '.numbers strong'],
  ['dashboard', `#/?board=health&${RANGE}&var.service=cart&var.service=search`, [], '.numbers strong'],
  ['values', null, ['Choose several values of service'], '.several input'],
  ['editor', null, ['Change'], '.framed .numbers strong'],
  ['chart-form', null, ['Change', 'Edit: Requests'], '.checks'],
  ['job', `#/jobs/health?${RANGE}&column=up&zero=false`, [], '.legend li'],
  ['window', null, [/^cart/], '.drawer .records'],
  ['rule-form', null, ['Add an alert'], '.backtest'],
  ['dry-run', null, ['Change', 'Dry run'], '.form .warnings li'],
  ['rules', '#/jobs/worst-alerts', [], '.source'],
  ['watched-job', '#/jobs/worst', [], '.detail h2 a'],
  ['alerts', '#/alerts', [], '.changes td'],
  ['silence', null, ['Silence'], '.matched li'],
  ['group', '#/groups/both', [], '.detail td'],
  ['offsets', null, ['Reset offsets', 'Dry run'], '.form td'],
  ['topics', '#/topics', [], 'aside li'],
  ['table', '#/topics/worst', [], '.rows td'],
  ['records', '#/topics/requests', [], '.records td'],
  ...['Fields', 'Partitions', 'Consumers', 'Settings'].map((tab) => [tab, null, [tab], '.facts td']),
  ['brokers', '#/brokers', [], '.brokers tbody td'],
  ['query', `#/query?sql=${encodeURIComponent(SQL)}`, ['All records', 'Run'], '.legend li'],
  ['rows', null, ['Rows'], '.rows td'],
  ['save', null, ['Save as job'], 'dialog textarea'],
  ['links', '#/links', [], 'aside .quiet'],
];

export async function everyView({ address, open, shoot, looksWell, isAccessible }, device) {
  await postAlert(address);
  const page = await open(SIZES[device], {}, '#/links');
  for (const [view, hash, buttons, selector] of VIEWS) {
    if (hash) await page.goto(address + hash);
    for (const name of buttons) await page.getByRole('button', { name, exact: true }).first().click();
    await page.locator(`${selector}:visible`).first().waitFor();
    await looksWell(page, view);
    await isAccessible(page, view);
    await shoot(page, `${device}-${view}`);
    await page.evaluate(() => document.querySelectorAll('dialog').forEach((dialog) => dialog.close()));
  }
}

/**
 * Applies the rules for WCAG 2.2 AA and best practices, the experimental ones too. In the dark, only
 * colours differ.
 * @returns {Promise<string[]>} The violations.
 */
export async function audit(page, name, axeSource) {
  if (!(await page.evaluate(() => 'axe' in window))) await page.evaluate(axeSource);
  const all = ['wcag2a', 'wcag2aa', 'wcag21a', 'wcag21aa', 'wcag22aa', 'best-practice', 'experimental'];
  const rules = { dark: ['color-contrast', 'link-in-text-block'], light: all };
  const found = [];
  for (const [colorScheme, runOnly] of Object.entries(rules)) {
    await page.emulateMedia({ colorScheme });
    const run = async (options) => (await window.axe.run(options)).violations;
    // The page's policy forbids the requests with which axe-core would preload style sheets.
    const options = { runOnly, resultTypes: ['violations'], preload: false };
    for (const { id, nodes } of await page.evaluate(run, options))
      found.push(`${name}, ${colorScheme}: ${id} in ${nodes.map(({ target }) => target).join(', ')}`);
  }
  return found;
}
