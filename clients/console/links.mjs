/** The page of shovels and federation links. All of them lead to the broker itself. */

import assert from 'node:assert/strict';

import { Broker } from './broker.mjs';

const SECRET = 'not-for-lists';
const MANY = 1000;

const button = (page, name) => page.getByRole('button', { name, exact: true });
const row = (page, ...texts) => texts.reduce((rows, hasText) => rows.filter({ hasText }), page.locator('tbody tr'));

async function save(page, fields) {
  for (const [label, text] of Object.entries(fields)) {
    await page.getByRole('dialog').locator(`.field > span:text-is("${label}") + *`).fill(text);
  }
  await button(page, 'Save').click();
}

async function remove(page, name) {
  await button(page, `Delete ${name}`).click();
  await page.getByLabel('to confirm').fill(name);
  await button(page, 'Delete').click();
  await row(page, name).waitFor({ state: 'detached' });
}

async function shovel(page, broker, { evil }) {
  const stored = async () => (await broker.call('GET', `parameters/shovel/%2F/${encodeURIComponent(evil)}`)).value;
  await button(page, 'Add a shovel').click();
  await save(page, { Name: evil, 'Source URI': 'amqp:// amqp:///%2F', 'Source queue': evil, 'Destination URI': 'ftp://', 'Destination queue': 'out' });
  await page.getByRole('alert').getByText('dest-uri').waitFor();
  await save(page, { 'Destination URI': 'amqp://', 'Other keys': '{"reconnect-delay": 1, "dest-exchange-key": ""}' });
  await button(page, `Pause: ${evil}`).click();
  await row(page, evil, 'paused').waitFor();
  const before = await stored();
  assert.deepEqual(before['src-uri'], ['amqp://', 'amqp:///%2F']);
  await button(page, `Change ${evil}`).click();
  await save(page, { Prefetch: '7' });
  await button(page, `Resume: ${evil}`).click();
  assert.deepEqual(await stored(), { ...before, 'src-prefetch-count': 7 });
  await row(page, evil, 'running').waitFor();
  await button(page, `Restart: ${evil}`).click();
  await page.getByText('The link is being restarted.').waitFor();
  await button(page, 'Add a shovel').click();
  await save(page, { Name: evil, 'Source URI': 'amqp://', 'Destination URI': 'amqp://' });
  await page.getByText('exists already').waitFor();
  await button(page, 'Cancel').click();
}

async function shovelOfAmqp10(page) {
  const login = 'amqp://policymaker:secret@';
  await button(page, 'Add a shovel').click();
  for (const end of ['Source', 'Destination']) await page.getByLabel(`${end} protocol`).selectOption('amqp10');
  await save(page, { Name: 'jms', 'Source URI': login, 'Source address': 'topic://sales', 'Destination URI': login, 'Destination address': 'first' });
  await button(page, 'Change jms').click();
  await save(page, { 'Destination address': 'second' });
  await row(page, 'topic://sales', 'second', 'running').waitFor();
  await remove(page, 'jms');
}

async function federation(page, broker, { barriers }) {
  await broker.call('PUT', 'queues/%2F/out', { durable: true });
  await button(page, 'Add an upstream').click();
  await save(page, { Name: 'east', 'Source URI': broker.amqp.replace(':guest@', `:${SECRET}@`) });
  await page.getByRole('region', { name: 'Upstreams that no policy uses yet' }).getByText('guest:***@').waitFor();
  assert.deepEqual(await barriers(page, 'links'), []);
  await page.getByRole('link', { name: 'Parameters' }).click();
  await row(page, 'federation-upstream', 'guest:***@').waitFor();
  assert.ok(!(await page.content()).includes(SECRET));
  await page.getByRole('link', { name: 'Policies' }).click();
  await button(page, 'Create a policy').click();
  await button(page, 'Federate from all upstreams').click();
  await save(page, { Name: 'federated', 'Names that match': '^out$' });
  await row(page, 'federation-upstream-set').waitFor();
  await page.getByRole('link', { name: 'Links' }).click();
  await row(page, 'federates the queue out', 'down').waitFor();
  assert.ok(!(await page.content()).includes(SECRET));
}

/** Tries it in a page of its own, with the helpers of pages.mjs. */
export async function tryLinks(page, helpers) {
  const { logIn, logOut, evil } = helpers;
  const broker = await Broker.start(process.env.POSTHOUSE);
  const enter = async (user, password) => {
    await page.goto(`${broker.url}#/links`);
    await logIn(page, user, password);
    await page.getByRole('heading', { name: 'Links' }).waitFor();
  };
  try {
    for (const tags of ['policymaker', 'monitoring', 'management']) {
      await broker.call('PUT', `users/${tags}`, { password: 'secret', tags });
      await broker.call('PUT', `permissions/%2F/${tags}`, { configure: '.*', write: '.*', read: '.*' });
    }
    const complaints = helpers.watch(page);
    await enter('policymaker', 'secret');
    await page.getByLabel('Refresh', { exact: true }).selectOption('2');
    await federation(page, broker, helpers);
    await shovelOfAmqp10(page);
    await shovel(page, broker, helpers);
    assert.equal(await page.locator('img[src="x"]').count(), 0);
    await page.setViewportSize({ width: 390, height: 844 });
    assert.ok(await page.evaluate(() => document.documentElement.scrollWidth) <= 390);
    await page.setViewportSize({ width: 1280, height: 800 });
    await page.getByRole('link', { name: 'Overview' }).click();
    await page.getByRole('listitem').filter({ hasText: 'The link east does not run' }).getByRole('link', { name: 'See the links' }).click();
    await row(page, 'east', 'down').waitFor();
    assert.equal(await row(page).count(), 1);
    await page.getByRole('link', { name: 'Links', exact: true }).click();
    await button(page, 'Pause upstream: east').click();
    await remove(page, evil);
    await logOut(page, 'policymaker');

    // The upstream is paused, so its links cost the broker little.
    const exchanges = Array.from({ length: MANY - 1 }, (_, at) => ({ name: `x${at}`, vhost: '/', type: 'topic', durable: true, auto_delete: false, arguments: {} }));
    await broker.call('POST', 'definitions', { exchanges });
    await broker.call('PUT', 'policies/%2F/many', { pattern: '^x', 'apply-to': 'exchanges', definition: { 'federation-upstream': 'east' } });
    await enter('monitoring', 'secret');
    await page.getByText('1,000 in all').waitFor();
    // The page may have been drawn before the links had started. A row that has left it since then stays, in grey.
    assert.equal(await page.locator('tbody tr:not(.gone)').count(), 50);
    await page.getByRole('searchbox', { name: 'Name, queue' }).fill('x998');
    await page.getByText('1 of 1,000').waitFor();
    assert.equal(await page.getByRole('button', { name: /^(Add|Pause|Resume|Restart|Change|Delete)/ }).count(), 0);
    await logOut(page, 'monitoring');

    await enter('management', 'secret');
    await page.getByRole('alert').getByText('monitoring or policymaker').waitFor();
    assert.equal(await page.getByRole('link', { name: 'Links', includeHidden: true }).count(), 0);
    assert.deepEqual(complaints, []);
  } finally {
    await page.close();
    await broker.remove();
  }
}
