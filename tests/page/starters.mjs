// The scenario of `starters.rs`.

const ODD_NAME = `GET /it's \\ <b>" OR '1'='1`;

/** Ten minutes of requests to three services. Each trace has a server span and a client span. */
function spans() {
  const firstMs = Math.floor(Date.now() / 60_000 - 11) * 60_000;
  const ofService = (service, s) => ({
    resource: { attributes: [{ key: 'service.name', value: { stringValue: service } }] },
    scopeSpans: [{
      spans: Array.from({ length: 1200 }, (_, i) => ({
        traceId: `${s + 1}${String(i >> 1).padStart(31, '0')}`,
        spanId: String(i + 1).padStart(16, '0'),
        name: s === 0 && i === 0 ? ODD_NAME : `GET /${service}`,
        kind: 2 + (i % 2),
        startTimeUnixNano: `${firstMs + i * 500}000000`,
        endTimeUnixNano: `${firstMs + i * 500 + 20 * (s + 1) + ((i * 7) % 31)}000000`,
        status: { code: s === 1 && i > 900 && i % 8 === 0 ? 2 : 0 },
      })),
    }],
  });
  return { resourceSpans: ['search', 'checkout', 'catalog'].map(ofService) };
}

export async function starters({ address, open, shoot, check, looksWell, sees: seesIn, button }) {
  const page = await open([1440, 900], { locale: 'en-US' });
  const sees = (selector, pattern) => seesIn(page, selector, pattern);
  const look = async (name) => (await looksWell(page, name), shoot(page, `starters-${name}`));
  const body = JSON.stringify(spans());
  const sent = await fetch(`${address}v1/traces`, { method: 'POST', headers: { 'content-type': 'application/json' }, body });
  check(sent.ok, `the route answers with ${sent.status}`);

  await sees('.starters', /^opentelemetry.*prometheus.*nginx.*shop/);
  await look('empty');
  await page.getByRole('button', { name: 'opentelemetry' }).click();
  await page.locator('summary', { hasText: 'services.yaml' }).click();
  await sees('dialog details[open]', /alert: RouteFails/);
  await look('dialog');
  await page.getByRole('button', { name: 'Apply' }).click();
  await sees('.board-head', /Services and hosts/);
  await sees('.panel table', /GET \/checkout/);
  await page.reload();
  await sees('.next-step code', new RegExp(`^streamgauge init opentelemetry && sed .*#${address.slice(0, -1)}#.*collector.yaml && otelcol`));
  await look('dashboard');

  // The other starters are still offered. This one has no dashboard.
  for (const name of ['Done', 'All topics', 'Starters', 'prometheus', 'Apply']) await button(page, name).click();
  await sees('.next-step code', /^streamgauge init prometheus/);
  await page.getByRole('dialog').first().waitFor({ state: 'detached' });

  const sql = "SELECT name, trace_id, duration_ms AS ms FROM otlp_spans WHERE service = 'search' ORDER BY time LIMIT 5";
  await page.goto(`${address}#/query?${new URLSearchParams({ sql })}`);
  await page.getByRole('button', { name: 'Run' }).click();
  await sees('.outcome .lead b', /^5 rows\.$/);
  check((await page.locator('.outcome tbody tr').first().locator('[data-findable]').count()) === 2, 'an alias is no field');
  await page.locator('.outcome td', { hasText: /^10+$/ }).first().click();
  await sees('.outcome .lead b', /^2 rows\.$/);
  await look('trace');
  await page.locator('.outcome td', { hasText: ODD_NAME }).click();
  await sees('.outcome .lead b', /^1 row\.$/);
}
