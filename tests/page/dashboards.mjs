// A dashboard of the data of `dashboards.rs`: its values, its variables, and its editor.

const RANGE = `from=${Date.parse('2026-01-01T12:00Z')}&to=${Date.parse('2026-01-01T12:10Z')}`;

export async function dashboards({ address, complaints, open, shoot, check, until, looksWell, says }) {
  const page = await open([1440, 900], { locale: 'en-US' }, `#/?board=sales&${RANGE}`);
  const sees = (selector, pattern) => until(page, says, [selector, pattern]);
  const button = (name) => page.getByRole('button', { name, exact: true });
  const press = async (name) => (await button(name).focus(), page.keyboard.press('Enter'));

  await sees('.numbers', /^€150▲\s50%$/);
  await sees('.numbers', /^200\sGB$/);
  await sees('.bars', /^<b>amber€120▲\s140%birch€30▼\s40%$/);
  await sees('.values table', /^countryordersrevenueDE2€50NL1€100$/);
  await sees('.beside', /orders.*revenue.*dashed: 1h earlier/);
  await looksWell(page, 'a dashboard');
  await shoot(page, 'board');

  // A variable filters the charts that have it, and survives a reload.
  await page.getByLabel('shop', { exact: true }).selectOption('birch');
  await page.reload();
  await sees('.numbers', /^€30▼/);
  await sees('.panel', /^Free disknot filtered by shop.*200\sGB/);
  check((await page.locator('.unfiltered').count()) === 1, 'a filtered chart says that it is not');

  // So do the column and the filters of a job's view, to which a group leads.
  await page.locator('.values table a', { hasText: 'DE' }).click();
  await sees('.detail .filters', /^shop: birch country: DE $/);
  await button('revenue').click();
  await page.getByLabel('Filter groups').fill('bir');
  await page.reload();
  await sees('.detail .choices [aria-pressed=true]', /^revenue$/);
  await sees('.detail .legend', /^birch · DE[^·]*$/);
  check((await page.getByLabel('Filter groups').inputValue()) === 'bir', 'the filter is lost');

  // The editor, by keyboard. A moved chart keeps the focus and its comment.
  await page.goto(`${address}#/?board=sales&${RANGE}`);
  await press('Change');
  await press('Move later: Revenue');
  await page.keyboard.press('Enter');
  await press('Remove: Free disk');
  await press('Add a chart');
  const form = page.getByRole('dialog', { name: 'Add a chart' });
  await form.getByLabel('Topic').selectOption('sales');
  await form.getByLabel('Type').selectOption('figure');
  await form.getByLabel('Title').fill('Orders: all');
  await form.getByLabel('middle').check();
  await page.keyboard.press('Enter');
  await sees('.refusal', /^column middle of topic sales cannot be combined/);
  await form.getByLabel('middle').uncheck();
  await page.keyboard.press('Enter');
  await sees('.framed h2', /^Orders: all$/);
  await shoot(page, 'board-editor');
  await press('Save');
  await until(page, () => !document.querySelector('dialog[open]'));
  await sees('main .panel', /^Orders: all3total/);
  const { declaration } = await (await fetch(`${address}api/dashboards/sales`)).json();
  const order = /charts:\n.*type: bars.*\n +# The total\.\n.*title: Revenue.*\n.*type: table.*\n.*\n.*"Orders: all", column: orders }\n$/;
  check(order.test(declaration), `the YAML is not as arranged:\n${declaration}`);

  // The SQL editor's colours.
  await page.goto(`${address}#/query?sql=${encodeURIComponent("SELECT 'from' FROM orders")}`);
  await sees('.code .literal', /^'from'$/);
  await sees('.code .keyword', /^FROM$/);

  // The browser itself logs the refused chart.
  complaints.splice(0, Infinity, ...complaints.filter((words) => !words.includes('status of 400')));
}
