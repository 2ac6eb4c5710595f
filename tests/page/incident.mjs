// The incident of `incident.rs`. `address` is the link that the webhook has received.

const DEVICES = {
  light: [[1440, 900], {}],
  dark: [[1280, 800], { colorScheme: 'dark' }],
  phone: [[390, 844], { isMobile: true, hasTouch: true, deviceScaleFactor: 2 }],
};

/** Tests the names and the values, without the totals. */
const hasLegend = (pattern) => pattern.test([...document.querySelectorAll('.legend button')].map((it) => it.textContent).join(''));

/** The column tabs, the threshold and the legend that each further alert's link must show. */
const CHARTS = {
  Share: ['requests failed', undefined, /^failed12requests60$/],
  Silent: ['slowest_ms', 9000, /^cart.*–$/],
  Total: ['failed', 100, /^cart.*332$/],
  Budget: ['spent', 20, /^cart.*21$/],
};

export async function incident({ address, complaints, open, shoot, check, until, looksWell, says }) {
  const [base, fragment] = address.split('#');
  let page = null;
  const sees = (selector, pattern) => until(page, says, [selector, pattern]);
  const pressed = async () => (await page.locator('.panel .choices [aria-pressed=true]').allTextContents()).join(' ');

  /** A canvas cannot be read, so this repeats the chart's request. */
  async function threshold() {
    const [path, query] = page.url().split('#/jobs/')[1].split('?');
    const parameters = new URLSearchParams(query);
    parameters.delete('at');
    return (await (await fetch(`${base}api/topics/${path}/panel?${parameters}`)).json()).threshold?.value;
  }

  async function runs(rows) {
    await page.getByRole('link', { name: 'Query these records' }).click();
    await page.getByRole('button', { name: 'Run' }).click();
    await sees('.outcome .lead b', new RegExp(`^${rows} rows?\\.$`));
  }

  for (const [device, [size, options]] of Object.entries(DEVICES)) {
    await page?.context().close();
    page = await open(size, { locale: 'en-US', ...options });
    const look = async (name) => (await looksWell(page, `${name} on ${device}`), shoot(page, `incident-${name}-${device}`));
    await sees('.rule-line', /^Errorserror_rate > 0\.05 and requests > 50began at /);
    await until(page, hasLegend, /^cart & <b>'é'\?a=1#%20%$/);
    await look('chart');
    await page.getByRole('button', { name: 'Records at that time' }).click();
    await sees('.drawer h3', /^Computed from 60 records/);
    await sees('.query-offer', /^Query these recordsstatus >= 500All records of the group/);
    await sees('.query-offer', /dropped as late or unreadable/);
    await look('records');
    await runs(12);
    await look('query');
  }

  // The query is in the URL, and reads only the part of the topic with the window's records.
  await page.reload();
  await page.getByRole('button', { name: 'Run' }).click();
  await sees('.outcome .lead b', /^12 rows\.$/);
  check((await page.locator('.outcome td', { hasText: /^503$/ }).count()) === 12, 'these are not the failed requests');
  check(page.url().includes('read=range'), `the query reads all records: ${page.url()}`);
  await page.goBack();
  await page.getByRole('button', { name: 'Records at that time' }).click();
  await page.getByLabel('All records of the group').check();
  await runs(60);

  // Of two rules with one name, the chart has the one that fired. Its other column is at hand.
  await page.context().close();
  page = await open([1440, 900], { locale: 'en-US' });
  await sees('.rule-line code', /requests > 50/);
  check((await pressed()) === 'error_rate' && (await threshold()) === 0.05, 'the chart is not that of the rule');
  await page.locator('.rule-line').getByRole('button', { name: 'requests' }).click();
  await sees('.legend .value', /^60$/);
  check((await threshold()) === 50, 'the second column has no threshold');

  // The list of alerts and the history lead to the same place. Only its end moves with time.
  const withoutEnd = (link) => link.replace(/^#|&to=\d+/g, '');
  const linkIn = (selector, alert) => page.locator(selector, { hasText: alert }).filter({ hasText: 'cart' }).locator('a').first();
  await page.goto(`${base}#/alerts?range=21600`);
  for (const selector of ['.alert', '.changes tr']) {
    const link = await linkIn(selector, /Errors/).getAttribute('href');
    check(withoutEnd(link) === withoutEnd(fragment), `${selector} leads to ${link}, and not to ${fragment}`);
  }
  for (const [alert, [columns, limit, legend]] of Object.entries(CHARTS)) {
    await page.goto(`${base}#/alerts`);
    await linkIn('.alert', new RegExp(alert)).click();
    await sees('.rule-line b', new RegExp(`^${alert}$`));
    await until(page, hasLegend, legend);
    check((await pressed()) === columns, `${alert} shows ${await pressed()}`);
    check((await threshold()) === limit, `${alert} has the threshold ${await threshold()}`);
    if (alert === 'Silent') await sees('.rule-line', /There is no value at that time/);
    await shoot(page, `incident-${alert}`);
  }

  // The last one is a job with OVER, which counts the ping that fails in each minute.
  await page.getByRole('button', { name: 'Records at that time' }).click();
  await sees('.query-offer', /depends on other rows, through OVER/);
  await runs(1);
  // The browser itself logs that the drawer cannot list the records of such a job.
  complaints.splice(0, Infinity, ...complaints.filter((words) => !words.includes('status of 400')));
}
