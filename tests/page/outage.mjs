// What the page says while something is down. `outage.rs` causes the outages.

export async function outage({ address, open, sees, shoot, check, button, expect, isAccessible }, scenario) {
  const page = await open([1280, 800], { locale: 'en-US' }, '#/brokers');

  /** The view must say that it is incomplete, and nothing that takes the outage for emptiness. */
  async function isIncomplete(view, selector, emptiness) {
    await page.goto(`${address}#/${view}`);
    await sees(page, `${selector} .incomplete`, /Incomplete: no answer from broker/);
    const words = await page.locator(selector).innerText();
    check(!emptiness.test(words), `${view} says: ${words}`);
    await isAccessible(page, view);
    await shoot(page, `outage-${scenario}-${view.replace('/', '-')}`);
  }

  const scenarios = {
    async broker() {
      await sees(page, '.answer', /^No answer from broker \d\. 1 partition is offline\. \d+ partitions are under-replicated/);
      await sees(page, '.troubled tbody', /^singlepartition 0triplepartitions 0, 1, 2\d+ internal topics?\d+ partitions$/);
      await shoot(page, 'outage-brokers');
      await isIncomplete('topics/single', '.detail', /0\sB|no records/);
      await sees(page, 'aside li[data-warn]', /^singleoffline$/);
      check(await page.locator('.notice').isHidden(), 'the majority is said to be lost');
    },

    async majority() {
      await sees(page, '.notice', /^The majority of the cluster is lost/);
      await isIncomplete('topics/triple', '.detail', /0\sB|no records/);
      await isIncomplete('groups', 'aside', /No groups yet/);
      await isIncomplete('', '.strip', /no job|No alert is firing/);
      expect(/\b503\b/);
    },

    async stuck() {
      await page.goto(`${address}#/groups/billing`);
      await sees(page, '.answer', /^It (does not catch up|falls behind).* 60 records to read/);

      await page.goto(`${address}#/topics/minutes?tab=Settings`);
      await sees(page, '.settings', /retention/);
      await button(page, 'Edit retention.ms').scrollIntoViewIfNeeded();
      // A paused page still has a stream, whose end it notices.
      await page.route(/\/api\/stream/, (route) => route.abort());
      await page.locator('.live').click();
      await sees(page, '.notice', /^No connection/);
      const { y, height } = await page.locator('.notice').boundingBox();
      check(y >= 0 && y + height <= 800, 'the notice is out of view');
      await shoot(page, 'outage-paused');
      await page.unrouteAll();
      await page.locator('.notice').waitFor({ state: 'hidden' });

      // The figures of one time range must not pass for those of another.
      await page.locator('.live').click();
      await page.goto(`${address}#/groups/billing`);
      await page.locator('.answer').waitFor();
      await page.route(/\/api\/stream/, (route) => route.abort());
      await button(page, '1 h').click();
      await sees(page, '.notice', /^No connection/);
      check(await page.locator('.answer').isHidden(), 'the old figures are shown for the new range');
      expect(/net::ERR_FAILED/);
    },
  };
  await scenarios[scenario]();
}
