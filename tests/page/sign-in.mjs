// Signing in and out. `admin` may do everything, `wall` is a viewer, and `shop` reads and writes `orders`.

export async function signIn({ address, open, sees, shoot, check, button, expect, looksWell, isAccessible }) {
  const page = await open([1280, 800], {}, '#/topics/orders');

  async function enter(user, password = `${user}-secret`) {
    await page.getByLabel('User', { exact: true }).fill(user);
    await page.getByLabel('Password').fill(password);
    await button(page, 'Sign in').click();
  }

  async function offers(user, expected) {
    await page.goto(`${address}#/topics/orders`);
    await enter(user);
    await sees(page, '.account', new RegExp(`^${user}Sign out$`));
    await sees(page, '.records', /\d/);
    const buttons = page.locator(':is(aside header, .head) button:visible');
    if (expected) await buttons.first().waitFor();
    const offered = (await buttons.allTextContents()).join();
    check(offered === expected, `${user} is offered ${offered}`);
    await looksWell(page, user);
    await shoot(page, `signed-in-${user}`);
  }

  await enter('admin', 'guess');
  await sees(page, '.refusal', /no user "admin" with this password/);
  await page.keyboard.press('Escape');
  await isAccessible(page, 'the sign-in form');
  await shoot(page, 'sign-in');
  for (const [user, expected] of Object.entries({ wall: '', shop: 'Send a record,Import a file' })) {
    await offers(user, expected);
    await button(page, 'Sign out').click();
    await page.getByLabel('Password').waitFor();
    check(!(await page.context().cookies()).length, 'the cookie is still there');
  }
  await offers('admin', 'New topic,Send a record,Import a file,Delete');
  check(!(await page.evaluate(() => document.cookie)), 'scripts can read the cookie');

  // An editor keeps its text through the end of a session.
  await page.goto(`${address}#/jobs/n`);
  await button(page, 'Change').click();
  const editor = page.getByLabel('Declaration in YAML');
  await editor.fill(`${await editor.inputValue()}description: Kept.\n`);
  await page.request.delete(`${address}api/session`);
  await sees(page, '.form', /Your session has ended/);
  await enter('admin');
  await button(page, 'Dry run').click();
  await button(page, 'Apply the change').click();
  await sees(page, 'main .source', /Kept/);
  expect(/status of 401/);
}
