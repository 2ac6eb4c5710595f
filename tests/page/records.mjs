// From a chart's value to its records, and through a topic by time and text. `records.rs` has the data.

const START = Date.parse('2026-01-01T12:00Z');

export async function records({ address, open, sees, shoot, button, request, check, isAccessible }) {
  const range = `from=${START - 60_000}&to=${START + 60_000}`;
  const page = await open([1280, 800], { locale: 'en-US' }, `#/jobs/sales?${range}`);
  await page.getByRole('button', { name: /^amber/ }).click();
  await sees(page, '.drawer h3', /^Computed from 61 records/);
  await page.getByRole('link', { name: 'Query these records' }).click();
  await button(page, 'Run').click();
  await sees(page, '.outcome', /^61 rows/);

  // The job counts 120, since the late record is a duplicate.
  await page.goto(`${address}#/jobs/unique?${range}`);
  await page.getByRole('button', { name: /^all/ }).click();
  await sees(page, '.drawer h3', /^Computed from 120 records/);
  await isAccessible(page, 'the rows behind a value');
  await shoot(page, 'window-distinct');
  await page.getByRole('link', { name: 'Query these records' }).click();
  await button(page, 'Run').click();
  await sees(page, '.outcome', /^120 rows/);

  await page.goto(`${address}#/jobs/ambiguous?${range}`);
  await page.getByRole('button', { name: /^all/ }).click();
  await sees(page, '.drawer .incomplete', /^Approximate: copies of a key lie in several partitions/);

  await page.goto(`${address}#/topics/orders?time=${START}`);
  await page.getByLabel('Search records').fill('BIRCH');
  await sees(page, '.sought', /The first 100 records with this text(?!.*amber)/);
  await button(page, 'Next').click();
  await sees(page, '.sought', /The next 100 records with this text/);
  await sees(page, '.sought tbody tr:first-child td:nth-child(3)', /^201$/);
  await shoot(page, 'search-from-time');
  await page.goBack();
  await sees(page, '.sought', /The first 100 records with this text/);

  // A search has pages back in time too, and follows new records.
  await button(page, 'Back to the newest').click();
  await sees(page, '.paging', /^The newest records with this text/);
  await sees(page, '.tail tbody tr:first-child td:nth-child(3)', /^4799$/);
  await button(page, 'Older').click();
  await sees(page, '.tail tbody tr:first-child td:nth-child(3)', /^4699$/);
  await isAccessible(page, 'older records');
  await shoot(page, 'search-older');
  for (const [text, record] of [
    ['MÜLLER', { value: String.raw`{"name":"M\u00fcller"}` }],
    ['abc-7', { value: 'traced', headers: [['trace', 'abc-7']] }],
  ]) {
    await page.getByLabel('Search records').fill(text);
    await sees(page, '.paging', /^No record has this text/);
    await request('POST', 'api/topics/orders/records', record);
    await sees(page, '.tail tbody', /Müller|traced/);
  }

  // A record that is being read stays, however many others arrive.
  await page.getByLabel('Search records').fill('');
  await sees(page, '.paging', /^The newest records\./);
  await page.locator('.tail td', { hasText: 'traced' }).click();
  await request('POST', 'topics/orders', '{}\n'.repeat(60), { 'content-type': 'application/x-ndjson' });
  await button(page, '50 or more new above').waitFor();
  check(await page.getByText('trace: abc-7').isVisible(), 'the unfolded record is gone');
}
