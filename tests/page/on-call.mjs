// The visits of `on_call.rs`.

const PHONE = [390, 844];

/** Four alerts have fired for 33 minutes, and another one flapped three days ago. */
export async function alerts(kit) {
  const page = await kit.open([1440, 900], { locale: 'en-US', timezoneId: 'Asia/Tokyo' }, '#/alerts');
  const sees = (selector, pattern) => kit.until(page, kit.says, [selector, pattern]);
  const button = (name) => page.getByRole('button', { name, exact: true });
  await sees('.alert', /shop birch.*not sent to ops: inhibited by ManyPaymentsAreDeclined shop=amber/);
  await sees('.alert', /shop dune.*not sent to ops: muted by always/);
  await history(kit, { page, sees, button });
  await silences(kit, { page, sees, button });
  await onAPhone(kit);
  // The browser itself logs the refused pattern.
  kit.complaints.splice(0, Infinity, ...kit.complaints.filter((words) => !words.includes('status of 400')));
}

async function history({ check, until, shoot }, { page, sees, button }) {
  const hasRows = (count) => until(page, (n) => document.querySelectorAll('.changes tbody tr').length === n, count);
  await sees('.unlisted', /^No change in this time range/);
  await button('1 h').click();
  await sees('h2', /^History, last 1\sh$/);
  await hasRows(4);
  check(await page.locator('.incomplete').isHidden(), 'the last hour is marked as incomplete');

  await button('7 d').click();
  await page.reload();
  await hasRows(30);
  await sees('.unlisted', /^9,970 earlier changes are not listed/);
  await page.locator('.lane-ground .unknown').waitFor();
  await page.locator('.incomplete').waitFor();
  await shoot(page, 'history');
  await button('Show more').click();
  await hasRows(500);
  await sees('.unlisted', /Choose a shorter time range/);

  await page.getByRole('button', { name: /^ManyPaymentsAreDeclined: .* fired 4 times$/ }).click();
  await hasRows(4);
  check(/from=\d+&to=\d+/.test(page.url()), `a period is not selected in ${page.url()}`);
  await button('1 h').click();
}

async function silences({ address, check, shoot }, { page, sees, button }) {
  const submit = () => page.locator('dialog[open] .main').click();
  await button('New silence').click();
  await page.getByLabel('Operator').selectOption('=~');
  await page.getByLabel('Value').fill('Many(');
  await sees('.matched [data-warn]', /Many\(/);
  await page.getByLabel('Value').fill('Many.*');
  await sees('.matched', /^4 active alerts match/);
  await button('Add a matcher').click();
  await page.getByLabel('Label').last().fill('shop');
  await page.getByLabel('Operator').last().selectOption('!=');
  await page.getByLabel('Value').last().fill('<b>"elm\\');
  await sees('.matched', /^3 active alerts match[^<]*$/);
  const day = new Date(Date.now() + 3 * 86_400_000).toISOString().slice(0, 10);
  await page.getByLabel('Start').fill(`${day}T22:00`);
  await button('4 hours').click();
  await page.getByLabel('Comment').fill('<i>new database');
  await shoot(page, 'silence-form');
  await submit();
  await sees('.silences [data-state=pending]', /^alert=~"Many\.\*" shop!=.*22:00 – .*02:00.*<i>new database/);
  const [{ from, until }] = (await (await fetch(`${address}api/silences`)).json()).silences;
  check(from === Date.parse(`${day}T13:00Z`) && until === Date.parse(`${day}T17:00Z`), 'the times are not local');
  await sees('h1', /^4 alerts are firing$/);

  // The age is the alert's, and the end is the silence's.
  await page.locator('.alert', { hasText: '<b>"elm' }).getByRole('button', { name: 'Silence' }).click();
  await sees('.matched', /^1 active alert matches/);
  await submit();
  await sees('.alert', /firing for 3\d\smin, silenced until .*not sent to ops: silenced by silence 2/);
  await shoot(page, 'silences');
  await button('End now').click();
  await sees('h1', /^4 alerts are firing$/);
  await button('Cancel').click();
  await button('Show 2 expired in the last day').click();
  await page.reload();
  await sees('.silences [data-state=expired]', /Cancelled before its start/);
  await sees('.silences [data-state=expired]', /Expired: /);
}

async function onAPhone({ open, check, looksWell, shoot }) {
  const page = await open(PHONE, {}, '#/alerts?range=3600&silences=all');
  await page.locator('.changes tbody tr').first().waitFor();
  const overlaps = await page.evaluate(() => {
    const boxOf = (cell) => {
      const range = document.createRange();
      range.selectNodeContents(cell);
      return range.getBoundingClientRect();
    };
    const boxes = [...document.querySelector('.changes tbody tr').children].map(boxOf);
    const meet = (a, b) => a.left < b.right && b.left < a.right && a.top < b.bottom - 1 && b.top < a.bottom - 1;
    return boxes.some((a) => boxes.some((b) => a !== b && meet(a, b)));
  });
  check(!overlaps, 'the texts of a change overlap on a phone');
  await looksWell(page, 'the alerts on a phone');
  await page.getByRole('button', { name: 'New silence' }).click();
  const fits = await page.locator('dialog[open]').evaluate((dialog) => dialog.scrollWidth <= dialog.clientWidth);
  check(fits, 'the dialog is too wide for a phone');
  await shoot(page, 'silence-phone');
}

export async function freshness({ address, open, check, until, says, shoot }) {
  const page = await open([1440, 900], { locale: 'en-US' }, '#/jobs');
  const sees = (selector, pattern) => until(page, says, [selector, pattern]);
  const button = (name) => page.getByRole('button', { name, exact: true });
  const order = () => {
    const ago = (minutes) => new Date(Date.now() - minutes * 60_000).toISOString();
    const body = JSON.stringify({ at: ago(0), shipped_at: ago(185) });
    return fetch(`${address}topics/orders`, { method: 'POST', headers: { 'content-type': 'application/x-ndjson' }, body });
  };
  const orders = setInterval(order, 2000).unref();
  await sees('aside li[data-warn]', /^stuck3\sh/);
  await sees('aside li:not([data-warn])', /^daily1\d\smin/);
  // Their watermarks are as old as the last windows of their sources.
  await sees('aside li:not([data-warn])', /^daily-alerts\d/);
  await sees('aside li:not([data-warn])', /^old-alerts\d/);
  await sees('aside li:not([data-warn])', /^oldidle$/);
  await page.goto(`${address}#/`);
  await sees('.figure', /^Freshness3\shbehindstuck$/);
  await sees('.behind[data-slow]', /^3\sh.*behind$/);
  await sees('.behind:not([data-slow])', /^1\d\smin behind$/);
  await shoot(page, 'freshness');
  clearInterval(orders);

  // Results without a column for their time are found, from a line and from a figure.
  await page.locator('.panel', { hasText: 'old' }).getByRole('button', { name: 'Go to the results' }).click();
  await sees('.legend', /^amber77$/);
  await page.goto(`${address}#/?board=old`);
  await button('Go to the results').click();
  await sees('.numbers', /^7$/);

  await page.goto(`${address}#/topics`);
  await page.getByLabel('Filter topics').fill('arch');
  await page.locator('aside a', { hasText: 'archive' }).click();
  await page.getByLabel('Search records').fill('birch');
  await button('Fields').click();
  await page.reload();
  await sees('aside ul', /^archive[\d.]+\sk?B · [\d.]+\/(s|min|h)$/);
  await sees('.pane', /sold_at/);
  await sees('.panes [aria-pressed=true]', /^Fields$/);
  await button('Records').click();
  await sees('.pane', /No record has this text/);
  check((await page.getByLabel('Search records').inputValue()) === 'birch', 'the search is lost');
  await page.getByLabel('Offset or time').fill('0');
  await button('Go').click();
  await page.reload();
  await sees('.sought', /^No record was found with this text from offset 0/);
  await page.getByLabel('Search records').fill('');
  await sees('.sought', /^1 record from offset 0 in partition 0/);
}
