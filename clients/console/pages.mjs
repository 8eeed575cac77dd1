/**
 * The web console in a real browser: someone logs in, finds out why a queue grows, and sends its dead letters back.
 *
 *     pages.mjs                          with posthouse's binary in POSTHOUSE, and chromium on the path or in CHROMIUM
 *     PICTURES=docs/images pages.mjs     the same, and takes the pictures for the documents
 *     POSTHOUSE_LONG=1 pages.mjs         with 10,000 queues, and the slowest scenarios
 *
 * On every page names are text whatever they contain, nothing breaks the Content-Security-Policy, no other host is asked, and axe
 * finds nothing.
 */

import assert from 'node:assert/strict';
import { execFile, execFileSync } from 'node:child_process';
import { once } from 'node:events';
import { readFileSync } from 'node:fs';
import { rm } from 'node:fs/promises';
import { createRequire } from 'node:module';
import { setTimeout } from 'node:timers/promises';
import { promisify } from 'node:util';

import { chromium } from 'playwright-core';

import { tryAudit } from './audit.mjs';
import { tryBackups } from './backups.mjs';
import { Broker } from './broker.mjs';
import { tryLinks } from './links.mjs';
import { tryMoves } from './moves.mjs';
import { Shop } from './shop.mjs';
import { tryTopics } from './topics.mjs';

const EVIL = '<img src=x onerror=alert(1)>';
const EVIL_IN_PATH = encodeURIComponent(EVIL);
const IS_LONG = Boolean(process.env.POSTHOUSE_LONG);
const QUEUES = IS_LONG ? 10_000 : 500;
/** The slowest scenarios, on which no other builds. */
const ONLY_LONG = [
  'the audit log is searched, and its failure shown', 'links are added, changed and watched', 'pages fit a phone, in the dark and in Chinese',
];
const AXE = readFileSync(createRequire(import.meta.url).resolve('axe-core/axe.min.js'), 'utf8');

/** Every page, with a text that it shows. */
const PAGES = [
  ['', 'orders.dead'], ['queues?name=img', EVIL], ['queues?only=not_empty&sort=messages&sort_reverse=true', 'orders.dead'],
  [`queues/%2F/${EVIL_IN_PATH}`, 'No consumers'], [`queues/%2F/${EVIL_IN_PATH}/messages?at=0`, 'Publish again'],
  ['queues/%2F/leased/unacknowledged?at=0', 'a program, over HTTP'], ['queues/%2F/leased/scheduled', 'Nothing is scheduled for this queue'],
  ['queues/%2F/log/readers', 'Next message'], ['dead-letters', 'rejected'],
  ['scheduled', 'Nothing is scheduled'], ['streams', 'log'], ['exchanges', EVIL], [`exchanges/%2F/${EVIL_IN_PATH}`, 'Where would this go?'],
  ['connections', 'There are no connections'], ['channels', 'no open channels'], ['vhosts', EVIL], ['users', EVIL], [`users/${EVIL_IN_PATH}`, 'may do nothing'],
  ['schemas', 'is a required property'], ['links', 'There are none yet'], ['databases', 'default.sqlite'], ['policies', EVIL], ['parameters', EVIL], ['nodes', 'Where clients connect'], ['cluster', 'is in no cluster'], ['definitions', 'Export'], ['events?filter=img', EVIL], ['events/log', 'HTTP login refused'],
  ['settings', 'Version'], ['mqtt', EVIL], [`mqtt/clients/%2F/${EVIL_IN_PATH}`, 'It disconnected by itself'], ['mqtt/topics?matching=rooms/%2B', EVIL],
  [`mqtt/topics?topic=rooms%2F${EVIL_IN_PATH}`, 'Publish again'], ['mqtt/subscriptions?topic=rooms/x', 'rooms/#'], ['mqtt/disconnects', EVIL], ['mqtt/disconnects?unexpected=true', 'No client is like this'],
  ['topics', EVIL], [`topics/%2F/${EVIL_IN_PATH}.t/settings`, 'retention.ms'],
  [`topics/%2F/${EVIL_IN_PATH}.t`, 'No record is here'], [`topics/%2F/${EVIL_IN_PATH}.t/groups`, 'Members'],
  [`topics/%2F/${EVIL_IN_PATH}.t/partitions`, 'End offset'], ['subjects', 'No subject'], ['acls', 'Check a permission'],
  ['consumer-groups', EVIL], [`consumer-groups/%2F/${EVIL_IN_PATH}`, 'Committed offset'],
  ['mqtt/bridges', 'There are no bridges'], ['audit', 'audit log is off'], ['backups', 'No backups are scheduled'],
];

/** Fills a broker with what a shop has, and with names that no page may take for its own. */
async function fill(broker) {
  const names = Array.from({ length: QUEUES }, (_, at) => ({ name: `q${at}`, vhost: '/', durable: true, auto_delete: false, arguments: {} }));
  await broker.call('POST', 'definitions', { queues: names });
  const queue = (name, args = {}) => broker.call('PUT', `queues/%2F/${encodeURIComponent(name)}`, { durable: true, arguments: args });
  await queue('orders', { 'x-dead-letter-exchange': '', 'x-dead-letter-routing-key': 'orders.dead' });
  await queue('orders.dead');
  await queue('log', { 'x-queue-type': 'stream' });
  await broker.call('PUT', `stream/super-streams/%2F/${EVIL_IN_PATH}.t`, { partitions: 2 });
  await broker.joinGroup(EVIL, `${EVIL}.t`);
  await queue(EVIL);
  await broker.call('PUT', `exchanges/%2F/${EVIL_IN_PATH}`, { type: 'topic', arguments: { note: EVIL } });
  await broker.call('POST', `bindings/%2F/e/${EVIL_IN_PATH}/q/${EVIL_IN_PATH}`, { routing_key: EVIL, arguments: { [EVIL]: EVIL } });
  await broker.call('PUT', `vhosts/${EVIL_IN_PATH}`, { description: EVIL });
  await broker.call('PUT', `vhosts/${'w'.repeat(200)}`, {});
  await broker.call('PUT', `users/${EVIL_IN_PATH}`, { password: 'secret', tags: 'management' });
  await broker.call('PUT', `policies/%2F/${EVIL_IN_PATH}`, { pattern: EVIL, definition: { 'max-length': 100 } });
  await broker.call('PUT', `global-parameters/${EVIL_IN_PATH}`, { value: EVIL });
  await broker.call('PUT', `topic-permissions/%2F/${EVIL_IN_PATH}`, { exchange: EVIL, write: EVIL, read: '' });
  const publish = (key, payload) => broker.call('POST', 'exchanges/%2F/amq.default/publish', {
    routing_key: key, payload, payload_encoding: 'string', properties: { delivery_mode: 2, type: EVIL, headers: { [EVIL]: EVIL } } });
  await broker.call('PUT', `schemas/%2F/${EVIL_IN_PATH}`, { type: 'json', source: JSON.stringify({ required: [EVIL] }) });
  await broker.call('PUT', `validations/%2F/${EVIL_IN_PATH}`, { exchange: '', key: 'orders', schemas: [EVIL], 'on-failure': 'log' });
  await publish(EVIL, EVIL);
  for (let order = 0; order < 3; order += 1) await publish('orders', JSON.stringify({ order }));
  await broker.call('POST', 'queues/%2F/orders/get', { count: 3, ackmode: 'reject_requeue_false', encoding: 'auto' });
  await queue('stored', { 'x-database': 'default' });
  await queue('leased');
  await publish('leased', 'x');
  await broker.call('POST', 'queues/%2F/leased/leases', { count: 1, visibility: 600 });
  // A device that has left, and a message of which it does not know yet.
  const said = ['-t', `rooms/${EVIL}`, '-m', EVIL];
  await broker.device('pub', '-r', ...said);
  await broker.device('sub', '-i', EVIL, '--session', '3600', '-t', 'rooms/#', '-c', '1');
  await broker.device('pub', ...said);
  // With so many queues statistics are taken seldom, but anew when a list is asked for and there is another queue.
  await queue('last');
  await broker.call('GET', 'queues?page=1');
}

/** What the browser complains about, and whom it asks. */
function watch(page) {
  const complaints = [];
  page.on('console', (message) => {
    // The browser notes refused requests, which are part of what is tried here.
    const isRefusal = /status of (400|401|404) /.test(message.text());
    if (['error', 'warning'].includes(message.type()) && !isRefusal) complaints.push(message.text());
  });
  page.on('pageerror', (error) => complaints.push(String(error)));
  page.on('dialog', (dialog) => { complaints.push(`a dialog: ${dialog.message()}`); dialog.dismiss(); });
  page.on('request', (request) => !/^(blob|data):|^http:\/\/127\.0\.0\.1:/.test(request.url()) && complaints.push(`asked ${request.url()}`));
  return complaints;
}

/** What axe finds on a page, by all its rules or some. */
async function barriers(page, where, rules) {
  // A page has no heading while its module is being fetched.
  await page.locator('h1').first().waitFor();
  // Another page of the console is the same document.
  if (!(await page.evaluate('"axe" in window'))) await page.evaluate(AXE);
  const options = { resultTypes: ['violations'], ...(rules && { runOnly: rules }) };
  const { violations } = await page.evaluate((given) => globalThis.axe.run(given), options);
  return violations.map(({ id, nodes }) => `${where}: ${id}: ${nodes.slice(0, 3).map(({ html }) => html).join(' ')}`);
}

/** A page for another broker, which must not share the cookies as ports do. */
function newBrowser(page) {
  return page.context().browser().newPage({ locale: 'en-GB', reducedMotion: 'reduce' });
}

async function logIn(page, user, password) {
  await page.getByLabel('User').fill(user);
  await page.getByLabel('Password').fill(password);
  await page.getByRole('button', { name: 'Log in' }).click();
}

async function logOut(page, user) {
  await page.locator('summary', { hasText: user }).click();
  await page.getByRole('button', { name: 'Log out' }).click();
  await page.getByRole('button', { name: 'Log in' }).waitFor();
}

const scenarios = {
  async 'a login ends with its session'({ page, broker }) {
    await page.goto(broker.url);
    await logIn(page, 'guest', 'wrong');
    await page.getByText('The user or the password is wrong').waitFor();
    assert.deepEqual(await barriers(page, 'login'), []);
    await logIn(page, 'guest', 'guest');
    await page.getByRole('heading', { name: 'Overview' }).waitFor();
    const [cookie] = await page.context().cookies();
    assert.deepEqual([cookie.httpOnly, cookie.sameSite], [true, 'Strict']);
    const stolen = { cookie: `${cookie.name}=${cookie.value}` };
    const get = (headers) => fetch(`${broker.url}api/whoami`, { headers }).then(({ status }) => status);
    assert.equal(await get(stolen), 401, 'a form or link of another page sends the cookie without the header');
    assert.equal(await get({ ...stolen, 'x-console': '1' }), 200);
    await logOut(page, 'guest');
    assert.equal(await get({ ...stolen, 'x-console': '1' }), 401);
    await logIn(page, 'guest', 'guest');
    await page.getByRole('heading', { name: 'Overview' }).waitFor();
  },

  async 'every page shows names as text'({ page, broker }) {
    const found = [];
    for (const [path, text] of PAGES) {
      await page.goto(`${broker.url}#/${path}`);
      await page.getByText(text).locator('visible=true').first().waitFor().catch(() => found.push(`${path} does not show ${text}`));
      assert.equal(await page.locator('img[src="x"]').count(), 0, path);
      found.push(...await barriers(page, path));
    }
    assert.deepEqual(found, []);
  },

  async 'the audit log is searched, and its failure shown'({ page }) {
    await tryAudit(await newBrowser(page), { barriers, logIn, watch, evil: EVIL });
  },

  async 'a failing backup and a group that is behind lead to their pages'({ page }) {
    await tryBackups(await newBrowser(page), { barriers, logIn, logOut, watch, evil: EVIL });
  },

  async 'topics, groups, ACLs and subjects are managed through any node'({ page }) {
    await tryTopics(await newBrowser(page), { barriers, logIn, logOut, picture, watch, evil: EVIL });
  },

  async 'links are added, changed and watched'({ page }) {
    await tryLinks(await newBrowser(page), { barriers, logIn, logOut, watch, evil: EVIL });
  },

  async 'pages fit a phone, in the dark and in Chinese'({ page, broker }) {
    await page.setViewportSize({ width: 390, height: 844 });
    await page.emulateMedia({ colorScheme: 'dark' });
    await page.evaluate(() => localStorage.setItem('posthouse', '{"language":"zh"}'));
    await page.reload();
    const found = [];
    for (const [at, [path]] of PAGES.entries()) {
      await page.goto(`${broker.url}#/${path}`);
      await page.locator('main h1').waitFor();
      // A page may read several things at a time.
      await page.waitForFunction(() => !document.body.innerText.includes('读取中') && !document.querySelector('[aria-busy=true]'));
      const width = await page.evaluate(() => document.documentElement.scrollWidth);
      assert.ok(width <= 390, `${path} is ${width} wide`);
      // Names are those of before. Colours are others, but the same on most pages.
      if (at % 4 === 0) found.push(...await barriers(page, `${path} on a phone`, ['color-contrast', 'scrollable-region-focusable']));
    }
    assert.deepEqual(found, []);
    await page.evaluate(() => localStorage.clear());
    await page.emulateMedia({ colorScheme: 'light' });
    await page.setViewportSize({ width: 1280, height: 800 });
  },

  async 'a queue is created, filled and emptied'({ page, broker }) {
    await page.goto(`${broker.url}#/queues`);
    await page.reload();
    await page.getByRole('button', { name: 'Create a queue' }).click();
    await page.getByLabel('Name', { exact: true }).fill('new');
    await page.getByRole('button', { name: 'Create', exact: true }).click();
    await page.getByText('It is empty, and has no consumer.').waitFor();
    await page.getByRole('button', { name: 'Publish' }).click();
    await page.getByLabel('Body').fill('{"n":12345678901234567890}');
    await page.getByRole('dialog').getByRole('button', { name: 'Publish' }).click();
    await page.getByText('No consumers: 1 message is waiting.').waitFor();
    await page.getByRole('link', { name: 'Messages' }).click();
    await page.getByRole('button', { name: 'new', exact: true }).click();
    await page.getByText('"n": 12345678901234567890').waitFor();
    await page.getByRole('button', { name: 'Purge' }).click();
    const purge = page.getByRole('dialog').getByRole('button', { name: 'Purge' });
    assert.ok(await purge.isDisabled(), 'the name must be typed');
    await page.getByRole('dialog').getByRole('textbox').fill('new');
    await purge.click();
    await page.getByRole('dialog').waitFor({ state: 'detached' });
    assert.equal((await broker.call('GET', 'queues/%2F/new')).messages, 0);
  },

  async 'dead letters go back to their queue'({ page, broker }) {
    await page.goto(`${broker.url}#/`);
    await page.getByRole('link', { name: 'Send them back' }).click();
    await page.getByText('3 rejected in orders').waitFor();
    await page.getByRole('button', { name: 'Send back' }).click();
    await page.getByText('It has no consumer.').waitFor();
    await page.getByRole('button', { name: 'Send 3 messages back' }).click();
    await page.getByText('3 messages are back in their queues.').waitFor();
    assert.equal((await broker.call('GET', 'queues/%2F/orders')).messages, 3);
    // One dies again, as bad ones do.
    await broker.call('POST', 'queues/%2F/orders/get', { count: 1, ackmode: 'reject_requeue_false', encoding: 'auto' });
    await page.getByRole('button', { name: 'Refresh now (R)' }).click();
    await page.getByText('1 not for the first time').waitFor();
    await page.getByRole('button', { name: 'Send back' }).click();
    await page.getByText('1 of them has died there before').waitFor();
    await page.getByRole('button', { name: 'Send 1 message back' }).click();
    await page.getByText('1 message is back in its queue.').waitFor();
    await page.goto(`${broker.url}#/queues/%2F/orders`);
    await page.getByText('No consumers: 3 messages are waiting.').waitFor();
  },

  async 'dead letters are sent back from where they are browsed'({ page, broker }) {
    await broker.call('POST', 'queues/%2F/orders/get', { count: 1, ackmode: 'reject_requeue_false', encoding: 'auto' });
    while (!(await broker.call('GET', 'queues/%2F/orders.dead/messages')).length) await setTimeout(50);
    await page.goto(`${broker.url}#/queues/%2F/orders.dead/messages`);
    await page.getByRole('button', { name: 'Send back' }).click();
    await page.getByRole('button', { name: 'Send 1 message back' }).click();
    await page.getByText('There is no message here.').waitFor();
  },

  async 'a queue says what removes its messages, and who holds them'({ page, complaints, broker: { binary } }) {
    const [broker, own] = [await Broker.start(binary), await newBrowser(page)];
    const ownComplaints = watch(own);
    const publish = (name) => broker.call('POST', 'exchanges/%2F/amq.default/messages', { messages: Array(5).fill({ routing_key: name, payload: '' }) });
    try {
      await own.goto(broker.url);
      await logIn(own, 'guest', 'guest');
      await own.getByRole('heading', { name: 'Overview' }).waitFor();
      for (const [name, cause] of [['x-max-length', 'It is at its length limit'], ['x-message-ttl', 'Messages expire in it']]) {
        await broker.call('PUT', `queues/%2F/${name}`, { durable: true, arguments: { [name]: 1 } });
        await own.goto(`${broker.url}#/queues/%2F/${name}`);
        const said = own.getByText(new RegExp(`${cause}.* They are dropped. It has no consumer.`));
        for (const end = Date.now() + 60_000; !(await said.count()); await setTimeout(200)) {
          assert.ok(Date.now() < end, cause);
          await publish(name);
        }
      }
      await broker.call('PUT', 'queues/%2F/held', { durable: true });
      await publish('held');
      await broker.call('POST', 'queues/%2F/held/leases', { count: 5, visibility: 600 });
      // Ten minutes pass.
      await own.route(/unacknowledged\?/, async (route) => {
        const rows = await (await route.fetch()).json();
        await route.fulfill({ json: rows.map((row) => ({ ...row, seconds_ago: row.seconds_ago + 600 })) });
      });
      await own.goto(`${broker.url}#/queues/%2F/held`);
      await own.getByText(/has held a message for 10 ?m.* 5 messages are not acknowledged/).waitFor();
      await broker.call('PUT', 'policies/%2F/retries', { pattern: 'held', definition: { 'delivery-limit': 7 } });
      await own.goto(`${broker.url}#/`);
      await own.getByText('No key of the policy retries applies to held, because its type lacks delivery-limit.').waitFor();
      complaints.push(...ownComplaints);
    } finally {
      await own.unrouteAll({ behavior: 'ignoreErrors' });
      await own.close();
      await broker.remove();
    }
  },

  async 'the open message is removed, and no other'({ page, broker }) {
    await broker.call('PUT', 'queues/%2F/three', {});
    const messages = ['a', 'b', 'c'].map((payload) => ({ routing_key: 'three', payload }));
    await broker.call('POST', 'exchanges/%2F/amq.default/messages', { messages });
    await page.goto(`${broker.url}#/queues/%2F/three/messages`);
    await page.getByRole('button', { name: 'three', exact: true }).nth(1).click();
    await page.getByRole('article', { name: 'Message' }).getByRole('button', { name: 'Remove' }).click();
    await page.getByRole('dialog').getByRole('button', { name: 'Remove' }).click();
    await page.getByText('The message was removed.').waitFor();
    const left = await broker.call('GET', 'queues/%2F/three/messages');
    assert.deepEqual(left.map(({ payload }) => payload), ['a', 'c']);
    await broker.call('DELETE', 'queues/%2F/three');
  },

  async 'on a phone a message takes the place of the list, which is then as it was'({ page, broker }) {
    await broker.call('PUT', 'queues/%2F/many', {});
    const messages = Array.from({ length: 50 }, (_, number) => ({ routing_key: 'many', payload: `number ${number}` }));
    await broker.call('POST', 'exchanges/%2F/amq.default/messages', { messages });
    await page.setViewportSize({ width: 390, height: 844 });
    await page.goto(`${broker.url}#/queues/%2F/many/messages`);
    const row = page.getByRole('row').filter({ hasText: 'number 40' });
    const isInSight = (element) => element.getBoundingClientRect().top >= 0 && element.getBoundingClientRect().bottom <= innerHeight;
    const comesIntoSight = async (of) => {
      // The page scrolls a frame after it has changed.
      for (let tries = 0; !(await of.evaluate(isInSight)); tries += 1) {
        assert.ok(tries < 100, `${of} is out of sight`);
        await setTimeout(100);
      }
    };
    await row.getByRole('button').click();
    await comesIntoSight(page.locator('pre', { hasText: 'number 40' }));
    await page.getByRole('button', { name: 'Close' }).click();
    await row.waitFor();
    await comesIntoSight(row);
    await page.setViewportSize({ width: 1280, height: 800 });
    await broker.call('DELETE', 'queues/%2F/many');
  },

  async 'the keyboard comes back to where it was'({ page, broker }) {
    await page.goto(`${broker.url}#/queues/%2F/orders`);
    const publish = page.getByRole('button', { name: 'Publish', exact: true });
    await publish.press('Enter');
    await page.getByRole('dialog').getByRole('button', { name: 'Cancel' }).press('Enter');
    await page.getByRole('dialog').waitFor({ state: 'detached' });
    assert.ok(await publish.evaluate((button) => button === document.activeElement));
  },

  async 'messages and events are seen as they come'({ page, broker }) {
    await page.goto(`${broker.url}#/exchanges/%2F/amq.topic`);
    await page.getByRole('button', { name: 'Watch' }).click();
    const seen = page.getByRole('button', { name: 'it.passes' });
    // The page has just begun to listen.
    for (let tries = 0; !(await seen.count()); tries += 1) {
      assert.ok(tries < 100, 'not seen');
      await broker.call('POST', 'exchanges/%2F/amq.topic/publish', {
        routing_key: 'it.passes', payload: EVIL, payload_encoding: 'string', properties: {} });
      await page.waitForTimeout(100);
    }
    const event = (name) => page.getByRole('row').filter({ hasText: 'queue.created' }).getByRole('cell', { name });
    await broker.call('PUT', 'queues/%2F/earlier', {});
    await page.goto(`${broker.url}#/events?only=changes`);
    await event('earlier').waitFor();
    await broker.call('PUT', 'queues/%2F/later', {});
    await event('later').waitFor();
    await broker.call('POST', 'bindings/%2F/e/amq.topic/q/later', { routing_key: 'key' });
    await page.getByRole('row').filter({ hasText: 'binding.created' }).getByRole('cell', { name: 'amq.topic → later' }).waitFor();
    assert.equal(await page.getByRole('cell', { name: 'mqtt-subscription-' }).count(), 0, 'sessions come and go with clients');
    await page.getByLabel('Filter').fill('earlier');
    await event('later').waitFor({ state: 'detached' });
    await event('earlier').waitFor();
  },

  async 'it is found out why a device has left, and what waits for it'({ page, broker }) {
    await page.goto(`${broker.url}#/mqtt`);
    await page.getByRole('combobox', { name: 'State' }).selectOption('absent');
    await page.getByRole('link', { name: EVIL }).click();
    await page.getByText('It disconnected by itself').waitFor();
    await page.getByRole('cell', { name: 'rooms/#' }).waitFor();
    await page.getByRole('button', { name: 'Delete' }).click();
    await page.getByRole('dialog').getByRole('textbox').fill(EVIL);
    await page.getByRole('dialog').getByRole('button', { name: 'Delete' }).click();
    await page.getByText('This client has no session.').waitFor();
    await page.goto(`${broker.url}#/mqtt/topics`);
    await page.getByRole('button', { name: 'Below rooms' }).click();
    await page.getByRole('button', { name: EVIL, exact: true }).click();
    await page.locator('pre', { hasText: EVIL }).waitFor();
    await page.getByRole('article').getByRole('button', { name: 'Remove' }).click();
    await page.getByRole('dialog').getByRole('textbox').fill(`rooms/${EVIL}`);
    await page.getByRole('dialog').getByRole('button', { name: 'Remove' }).click();
    await page.getByText('There are no retained messages.').waitFor();
    await assert.rejects(broker.call('GET', `mqtt/retained/%2F/rooms%2F${EVIL_IN_PATH}`), /404/);
  },

  async 'a topic is deleted as a whole, also from the page of its exchange'({ page, broker }) {
    for (const list of ['exchanges', 'topics']) {
      await broker.call('PUT', 'stream/super-streams/%2F/doomed', { partitions: 2 });
      await page.goto(`${broker.url}#/${list}/%2F/doomed`);
      await page.getByText(list === 'topics' ? 'No record is here' : 'doomed-1').first().waitFor({ state: 'attached' });
      await page.getByRole('button', { name: 'Delete', exact: true }).click();
      await page.getByRole('dialog').getByText('They hold').waitFor();
      await page.getByRole('dialog').getByRole('textbox').fill('doomed');
      await page.getByRole('dialog').getByRole('button', { name: 'Delete' }).click();
      await page.getByRole('dialog').waitFor({ state: 'detached' });
      await assert.rejects(broker.call('GET', 'queues/%2F/doomed-0'), /404/);
    }
  },

  async 'queues are found again by stars and saved filters'({ page, broker }) {
    await page.goto(`${broker.url}#/queues?name=orders`);
    await page.getByRole('button', { name: 'Star orders.dead' }).click();
    await page.getByText('Saved filters').click();
    await page.getByLabel('Save this filter as').fill('shop');
    await page.keyboard.press('Enter');
    await page.getByRole('button', { name: 'starred' }).click();
    const names = page.locator('tbody .name a');
    await names.filter({ hasText: /^orders$/ }).waitFor({ state: 'detached' });
    assert.deepEqual(await names.allInnerTexts(), ['orders.dead']);
    await page.getByText('Saved filters').click();
    await page.getByRole('link', { name: 'shop' }).click();
    await names.filter({ hasText: /^orders$/ }).waitFor();
    await page.getByLabel('Save this filter as').waitFor({ state: 'hidden' });
  },

  async 'several queues are purged and deleted at once'({ page, broker }) {
    for (const name of ['tmp.a', 'tmp.b']) {
      await broker.call('PUT', `queues/%2F/${name}`, {});
      await broker.call('POST', 'exchanges/%2F/amq.default/publish', { routing_key: name, payload: 'x', payload_encoding: 'string', properties: {} });
    }
    const left = () => broker.call('GET', 'queues?name=tmp&page=1').then(({ items }) => items.map(({ messages }) => messages));
    const confirm = async (action) => {
      await page.getByRole('button', { name: action, exact: true }).click();
      const dialog = page.getByRole('dialog');
      await dialog.getByText('tmp.a, tmp.b').waitFor();
      await dialog.getByRole('textbox').fill('2');
      await dialog.getByRole('button', { name: action }).click();
      await dialog.waitFor({ state: 'detached' });
    };
    await page.goto(`${broker.url}#/queues?name=tmp`);
    await page.getByRole('link', { name: 'tmp.b' }).waitFor();
    await page.getByRole('button', { name: 'Select', exact: true }).click();
    await page.getByLabel('Select tmp.b').check();
    await page.getByText('1 queue selected').waitFor();
    await page.getByRole('button', { name: 'All on this page' }).click();
    assert.deepEqual(await barriers(page, 'selected queues'), []);
    await confirm('Purge');
    assert.deepEqual(await left(), [0, 0]);
    await confirm('Delete');
    assert.deepEqual(await left(), []);
  },

  async 'an installation has its name and colour on every page'({ page, broker }) {
    await page.goto(`${broker.url}#/settings`);
    await page.getByRole('textbox', { name: /^Name / }).fill('production');
    await page.getByRole('combobox', { name: /^Colour / }).selectOption({ index: 1 });
    await page.getByRole('button', { name: 'Save' }).click();
    await page.goto(`${broker.url}#/queues`);
    await page.getByRole('heading', { name: 'Queues', level: 1 }).waitFor();
    await page.locator('header[data-colour]').getByText('production').waitFor();
    assert.deepEqual(await barriers(page, 'with a colour'), []);
  },

  async 'a cluster shows its zones, leaders and moves, and a node that is down'({ page }) {
    const nodes = await Broker.startCluster(process.env.POSTHOUSE, 3, {
      POSTHOUSE__CLUSTER__ZONE: 'eu-1a', POSTHOUSE__CLUSTER__CATCH_UP_RATE: '64KiB' });
    const own = await newBrowser(page);
    try {
      const complaints = watch(own);
      const shows = (text, times) => own.getByText(text, { exact: true }).nth(times - 1).waitFor({ timeout: 60_000 });
      await own.goto(`${nodes[0].url}#/cluster`);
      await logIn(own, 'guest', 'guest');
      await shows('serves clients', 3);
      await shows('leader', 6);
      await shows('follower', 12);
      await shows('eu-1a', 3);
      await tryMoves(own, nodes[0], { barriers });
      await nodes.pop().remove();
      // The node, and its replica of each group.
      await shows('down', 7);
      await shows('leader', 6);
      assert.deepEqual([...await barriers(own, 'cluster'), ...complaints], []);
    } finally {
      await own.close();
      await Promise.all(nodes.map((node) => node.remove()));
    }
  },

  async 'a policy shows what it matches before it is saved'({ page, broker }) {
    await page.goto(`${broker.url}#/policies`);
    await page.getByRole('button', { name: 'Create a policy' }).click();
    await page.getByLabel('Names that match').fill('^orders');
    await page.getByText('Applies to 2 queues').waitFor();
    await page.getByRole('button', { name: 'Cancel' }).click();
  },

  async 'a schema names the offending field, and decodes bodies'({ page, broker }) {
    await broker.call('PUT', 'queues/%2F/readings', { durable: true });
    await broker.call('POST', 'bindings/%2F/e/amq.fanout/q/readings', {});
    await page.goto(`${broker.url}#/schemas`);
    const dialog = page.getByRole('dialog');
    const save = () => dialog.getByRole('button', { name: 'Save' }).click();
    await page.getByRole('button', { name: 'Add a schema' }).click();
    await dialog.getByLabel('Name').fill('reading');
    await dialog.getByLabel('Type').selectOption('protobuf');
    await dialog.getByLabel('Definition').fill('message Reading {\n  required string sensor 1;\n}');
    await save();
    await dialog.getByText("schema 'reading': line 2: ").waitFor();
    await dialog.getByLabel('Definition').fill('message Reading { required string sensor = 1; optional int32 pressure = 2; }');
    await save();
    await page.getByRole('button', { name: 'Add a rule' }).click();
    await dialog.getByRole('textbox', { name: 'Name', exact: true }).fill('plant');
    await dialog.getByRole('textbox', { name: 'Exchange', exact: true }).fill('amq.match');
    await dialog.getByLabel('Invalid messages').selectOption('divert:');
    await dialog.getByLabel('That exchange').fill('amq.fanout');
    await dialog.getByRole('textbox', { name: 'Schemas' }).fill('reading');
    await save();
    await page.getByText('divert:amq.fanout').waitFor();
    await broker.call('POST', 'exchanges/%2F/amq.match/publish', { routing_key: 'a', payload: 'ECo=', payload_encoding: 'base64', properties: {} });
    await page.getByRole('region', { name: 'Invalid messages' }).getByText('sensor', { exact: true }).waitFor();
    await page.goto(`${broker.url}#/queues/%2F/readings/messages?at=0`);
    await page.getByText('"pressure": 42').waitFor();
    await page.getByText('sensor: a required field is missing').waitFor();
    await broker.call('POST', 'registry/%2F/subjects/levels/versions', { schema: '{"type": "map", "values": "int"}' });
    await broker.call('POST', 'exchanges/%2F/amq.fanout/publish', { routing_key: 'a', payload: 'AAAAAAECAmtUAA==', payload_encoding: 'base64', properties: {} });
    await page.goto(`${broker.url}#/queues/%2F/readings/messages?at=1`);
    await page.reload();
    await page.getByText('"k": 42').waitFor();
    await broker.call('DELETE', 'validations/%2F/plant');
    await broker.call('DELETE', 'queues/%2F/readings');
  },

  async 'messages are saved and published again'({ page, broker }) {
    await page.goto(`${broker.url}#/queues/%2F/orders/messages`);
    const [file] = await Promise.all([page.waitForEvent('download'), page.getByRole('button', { name: 'Export' }).click()]);
    await page.getByRole('button', { name: 'Import' }).click();
    const dialog = page.getByRole('dialog');
    await dialog.getByLabel('File').setInputFiles(await file.path());
    await dialog.getByRole('button', { name: 'Import' }).click();
    await page.getByText('3 messages were published.').waitFor();
    assert.equal((await broker.call('GET', 'queues/%2F/orders')).messages, 6);
  },

  async 'numbers of 64 bits are shown and published again as they are'({ page, broker }) {
    const call = async (path, body) => (await fetch(`${broker.url}api/${path}`, {
      method: 'POST', body, headers: { authorization: `Basic ${btoa('guest:guest')}`, 'content-type': 'application/json' } })).text();
    const headers = '"headers":{"id":1234567890123456789,"list":[-9223372036854775807,"1234567890123456780"],"real":2.0}';
    const timestamp = '"timestamp":1700000000123456789';
    await broker.call('PUT', 'queues/%2F/long', { durable: true });
    await call('exchanges/%2F/amq.default/publish', `{"routing_key":"long","payload":"x","payload_encoding":"string","properties":{${headers},${timestamp}}}`);
    await page.goto(`${broker.url}#/queues/%2F/long/messages?at=0`);
    for (const number of ['1234567890123456789', '1700000000123456789']) await page.getByText(number, { exact: true }).waitFor();
    await page.getByRole('button', { name: 'Publish again' }).click();
    await page.getByRole('dialog').getByRole('button', { name: 'Publish', exact: true }).click();
    await page.getByRole('dialog').waitFor({ state: 'detached' });
    const both = await call('queues/%2F/long/get', '{"count":2,"ackmode":"ack_requeue_false","encoding":"auto"}');
    assert.deepEqual([headers, timestamp].map((text) => both.split(text).length - 1), [2, 2], both);
    await call('definitions', '{"policies":[{"vhost":"/","name":"long","pattern":"^long$","priority":9007199254740993,"definition":{"max-length":9007199254740995}}]}');
    await page.goto(`${broker.url}#/policies`);
    await page.getByRole('row').filter({ hasText: '9,007,199,254,740,993' }).getByText('9007199254740995').waitFor();
    for (const kind of ['policies', 'queues']) await broker.call('DELETE', `${kind}/%2F/long`);
  },

  async 'read-only mode changes nothing'({ page, broker }) {
    const change = page.getByLabel('Read-only: nothing can be changed by accident');
    await page.goto(`${broker.url}#/settings`);
    await change.check();
    await page.goto(`${broker.url}#/queues/%2F/orders`);
    for (const name of ['Publish', 'Pause', 'Purge', 'Delete', 'Add a binding']) {
      await page.getByRole('button', { name, exact: true, disabled: true }).waitFor();
    }
    await page.goto(`${broker.url}#/settings`);
    await change.uncheck();
  },

  async 'the first answer has all that the first paint needs'({ page, broker }) {
    await page.goto(`${broker.url}#/settings`);
    await page.getByLabel('Colours').selectOption('dark');
    await page.goto('about:blank');
    await page.goto(broker.url);
    await page.locator('.uplot').first().waitFor();
    const { blocking, late } = await page.evaluate(() => {
      const loaded = performance.getEntriesByType('resource');
      const named = [...document.querySelectorAll('link[rel=modulepreload]')].map(({ href }) => href);
      return {
        blocking: loaded.filter(({ renderBlockingStatus: status }) => status === 'blocking').map(({ name }) => name),
        late: loaded.map(({ name }) => name).filter((name) => name.endsWith('.js') && !named.includes(name)),
      };
    });
    assert.deepEqual([blocking, late], [[], []]);
    const html = await (await page.request.get(broker.url)).text();
    assert.match(html, /^<html data-colours="dark"/m);
    await page.goto(`${broker.url}#/settings`);
    await page.getByLabel('Colours').selectOption('');
  },

  async 'the exchange is named whose messages find no queue'({ page }) {
    // With few queues, so that statistics are taken every second.
    const broker = await Broker.start(process.env.POSTHOUSE);
    const own = await newBrowser(page);
    try {
      const complaints = watch(own);
      // Without a queue, the overview shows the first steps instead.
      await broker.call('PUT', 'queues/%2F/orders', { durable: true });
      await broker.call('PUT', `exchanges/%2F/${EVIL_IN_PATH}`, { type: 'topic' });
      await own.goto(broker.url);
      await logIn(own, 'guest', 'guest');
      for (const payload of ['a', 'b']) {
        await broker.call('POST', `exchanges/%2F/${EVIL_IN_PATH}/publish`, { routing_key: 'nowhere', payload, payload_encoding: 'string', properties: {} });
      }
      const problem = own.getByRole('listitem').filter({ hasText: `2 messages to ${EVIL} found no queue` });
      await problem.getByRole('link', { name: 'Check its bindings' }).click();
      await own.getByRole('heading', { name: EVIL }).waitFor();
      assert.deepEqual(complaints, []);
    } finally {
      await own.close();
      await broker.remove();
    }
  },

  async 'a device that vanishes again and again is told from one that left'({ page, broker }) {
    await broker.device('pub', '-i', 'steady', '-t', 'x', '-m', 'x');
    for (let times = 0; times < 3; times += 1) await broker.vanish('flaky');
    await page.goto(`${broker.url}#/mqtt/disconnects`);
    const row = (name) => page.getByRole('row').filter({ hasText: name });
    await row('flaky').getByText('3 times since').waitFor();
    assert.equal(await row('steady').getByText('times since').count(), 0);
    await page.getByRole('link', { name: 'flaky' }).click();
    await page.getByText('3 times since').waitFor();
  },

  async 'a device is disconnected from its own page'({ page, broker }) {
    const device = await broker.connect('stubborn', '--session', '3600');
    await page.goto(`${broker.url}#/mqtt`);
    await page.getByRole('link', { name: 'stubborn' }).click();
    await page.getByRole('button', { name: 'Disconnect', exact: true }).click();
    await page.getByRole('dialog').getByRole('button', { name: 'Close it' }).click();
    await page.getByText(/^Disconnected .* ago, from/).waitFor();
    if (device.exitCode === null) await once(device, 'exit');
  },

  async 'a certificate that ends soon is a problem'({ page, complaints, broker: { binary, directory } }) {
    const [key, certificate] = ['key', 'certificate'].map((name) => `${directory}-${name}.pem`);
    execFileSync('openssl', [
      'req', '-x509', '-newkey', 'ec', '-pkeyopt', 'ec_paramgen_curve:P-256', '-nodes', '-subj', '/CN=localhost', '-days', '5', '-keyout', key, '-out', certificate,
    ], { stdio: 'ignore' });
    const broker = await Broker.start(binary, {
      POSTHOUSE__TLS__CERTFILE: certificate, POSTHOUSE__TLS__KEYFILE: key, POSTHOUSE__AMQP__TLS_LISTENERS: '127.0.0.1:0' });
    try {
      await broker.call('PUT', 'queues/%2F/any', {});
      await page.goto(broker.url);
      await logIn(page, 'guest', 'guest');
      await page.getByRole('listitem').filter({ hasText: 'A TLS certificate ends in 4d 23h.' }).getByText(certificate).waitFor();
      assert.deepEqual(complaints, []);
    } finally {
      await page.goto('about:blank');
      await Promise.all([broker.remove(), rm(key), rm(certificate)]);
    }
  },

  async 'a new broker says how to see a first message'({ page, complaints, broker: { binary } }) {
    const broker = await Broker.start(binary);
    const run = (command) => promisify(execFile)(binary, command.split(' ').slice(1));
    try {
      await page.goto(broker.url);
      await logIn(page, 'guest', 'guest');
      await page.getByText('This broker is empty.').waitFor();
      assert.deepEqual(await barriers(page, 'an empty broker'), []);
      const [listen, publish] = await page.locator('pre').allInnerTexts();
      const heard = run(`${listen} -c 1`);
      while (!(await broker.call('GET', 'consumers')).length) await setTimeout(50);
      await page.locator('.uplot').first().waitFor();
      assert.equal(await page.locator('pre').count(), 2, 'they stay while someone follows them');
      await run(publish);
      assert.equal((await heard).stdout, 'Hello\n');
      assert.deepEqual(complaints, []);
    } finally {
      await page.goto('about:blank');
      await broker.remove();
    }
  },

  async 'names with spaces that one does not see can be typed'({ page, broker }) {
    await broker.call('PUT', `queues/%2F/${encodeURIComponent('two  spaces\u200b ')}`, {});
    await page.goto(`${broker.url}#/queues?name=two`);
    await page.getByRole('link', { name: 'two spaces' }).click();
    await page.getByRole('button', { name: 'Delete' }).click();
    await page.getByRole('dialog').getByRole('textbox').fill('two spaces');
    await page.getByRole('dialog').getByRole('button', { name: 'Delete' }).click();
    await page.getByRole('heading', { name: 'Queues' }).waitFor();
    assert.deepEqual(await broker.call('GET', 'queues?name=two&use_regex=true&page=1').then(({ items }) => items), []);
  },

  async 'a queue that is deleted meanwhile is not shown as before'({ page, broker }) {
    await broker.call('PUT', 'queues/%2F/short-lived', {});
    await page.goto(`${broker.url}#/queues/%2F/short-lived`);
    await page.getByText('It is empty, and has no consumer.').waitFor();
    await broker.call('DELETE', 'queues/%2F/short-lived');
    await page.getByText('This does not exist, or you may not see it.').waitFor();
    await page.getByRole('link', { name: 'See what happened to it' }).click();
    await page.getByRole('row').filter({ hasText: 'queue.deleted' }).getByRole('cell', { name: 'short-lived' }).waitFor();
  },

  async 'a page waits for a broker that hangs or restarts'({ page, complaints, broker }) {
    await page.goto(`${broker.url}#/queues`);
    await page.reload();
    await page.getByText('orders.dead').or(page.getByText('q0')).first().waitFor();
    const silence = page.getByText('No connection to the broker since');
    broker.process.kill('SIGSTOP');
    await page.getByRole('button', { name: 'Refresh now (R)' }).click();
    await silence.waitFor();
    broker.process.kill('SIGCONT');
    await silence.waitFor({ state: 'detached' });
    broker.process.kill('SIGKILL');
    // The module of this page is not there yet.
    await page.getByRole('link', { name: 'Streams' }).click();
    await silence.waitFor();
    await broker.run();
    await page.getByRole('heading', { name: 'Streams' }).waitFor();
    // After an upgrade a page that is open is of the version before.
    await page.route('**/api/session', async (route) => {
      const response = await route.fetch();
      await route.fulfill({ response, json: { ...await response.json(), version: 'next' } });
    }, { times: 1 });
    const isLoaded = page.waitForEvent('load');
    broker.process.kill('SIGSTOP');
    await page.getByRole('button', { name: 'Refresh now (R)' }).click();
    await silence.waitFor();
    broker.process.kill('SIGCONT');
    await isLoaded;
    await logOut(page, 'guest');
    complaints.length = 0;
  },

  async 'someone new finds out why orders pile up, and sends refused ones back'({ page, shop }) {
    const { broker } = shop;
    await page.setViewportSize({ width: 1440, height: 900 });
    await page.goto(broker.url);
    await logIn(page, 'guest', 'guest');
    const problem = page.getByRole('listitem').filter({ hasText: 'orders grows by' });
    await problem.waitFor();
    await picture(page, 'console-overview');
    await problem.getByRole('link', { name: 'See why' }).click();
    await page.getByText('Consumers are too slow').waitFor();
    await page.getByText('1 more such consumer would be enough').waitFor();
    await page.getByRole('link', { name: 'warehouse' }).waitFor();
    await picture(page, 'console-queue');
    await page.getByRole('link', { name: 'Overview' }).first().click();
    await page.getByRole('link', { name: 'Send them back' }).click();
    await page.getByRole('button', { name: 'Send back' }).click();
    await page.getByRole('button', { name: /Send [\d,]+ messages? back/ }).click();
    await page.getByText(/messages? (is|are) back in (its|their) queues?/).waitFor();
    await page.goto(`${broker.url}#/queues/%2F/orders/messages`);
    await page.getByLabel('Filter').fill('成都');
    await page.getByRole('button', { name: 'Filter' }).click();
    await page.getByRole('button', { name: 'order.new' }).first().click();
    await page.getByText('"town": "成都"').waitFor();
    await page.setViewportSize({ width: 1280, height: 800 });
  },

  async 'rows keep their places until they are sorted again'({ page, shop: { broker } }) {
    // Only queues of its own are listed, because those of the shop grow for as long as the tests take.
    const fill = (queue, length) => broker.call('POST', 'exchanges/%2F/amq.default/messages', {
      messages: Array.from({ length }, () => ({ routing_key: queue, payload: 'x' })) });
    for (const queue of ['aside-early', 'aside-late']) await broker.call('PUT', `queues/%2F/${queue}`, {});
    await fill('aside-early', 100);
    await page.goto(`${broker.url}#/queues?name=aside-&sort=messages&sort_reverse=true`);
    const names = page.locator('tbody .name a');
    await names.filter({ hasText: 'aside-late' }).waitFor();
    await page.getByLabel('Refresh', { exact: true }).selectOption('2');
    // The first answer may be from before the messages were counted.
    await page.getByRole('row').filter({ hasText: 'aside-early' }).getByText('100', { exact: true }).first().waitFor();
    await page.reload();
    await names.first().filter({ hasText: 'aside-early' }).waitFor();
    await fill('aside-late', 10_000);
    await page.getByRole('row').filter({ hasText: 'aside-late' }).getByText('10,000').waitFor();
    assert.deepEqual(await names.allInnerTexts(), ['aside-early', 'aside-late']);
    await page.getByRole('button', { name: 'Sort again' }).click();
    await names.first().filter({ hasText: 'aside-late' }).waitFor();
  },

  async 'channels and exchanges are found among others'({ page, shop: { broker } }) {
    const rows = page.locator('tbody tr');
    await page.goto(`${broker.url}#/channels`);
    await rows.filter({ hasText: 'mailer' }).first().waitFor();
    await page.getByLabel('Client, user or address').fill('WAREhouse');
    await page.keyboard.press('Tab');
    await rows.filter({ hasText: 'mailer' }).waitFor({ state: 'detached' });
    await rows.filter({ hasText: 'warehouse' }).waitFor();
    await page.goto(`${broker.url}#/exchanges?name=o`);
    await rows.filter({ hasText: 'amq.topic' }).waitFor();
    await page.getByRole('button', { name: 'not built in' }).click();
    await rows.filter({ hasText: 'amq.topic' }).waitFor({ state: 'detached' });
    assert.deepEqual(await page.locator('tbody .name a').allInnerTexts(), ['shop']);
  },

  async 'a user sees what the user may see'({ page, broker }) {
    await page.goto(broker.url);
    await logIn(page, EVIL, 'secret');
    await page.getByText('This broker is empty.').waitFor();
    assert.equal(await page.getByRole('link', { name: 'Users', includeHidden: true }).count(), 0);
    await page.goto(`${broker.url}#/queues/%2F/orders`);
    await page.getByText('This does not exist, or you may not see it.').first().waitFor();
  },
};

/** Takes a picture for the documents, in both colours. */
async function picture(page, name) {
  if (!process.env.PICTURES) return;
  for (const colorScheme of ['dark', 'light']) {
    await page.emulateMedia({ colorScheme });
    await page.screenshot({ path: `${process.env.PICTURES}/${name}-${colorScheme}.png` });
  }
}

const broker = await Broker.start(process.env.POSTHOUSE);
// It does business while everything else is tried, so that its charts have a past.
const shop = await Shop.open(process.env.POSTHOUSE);
const browser = await chromium.launch({
  executablePath: process.env.CHROMIUM ?? '/usr/bin/chromium',
  args: ['--disable-quic', '--no-first-run', '--disable-background-networking', '--disable-component-update', '--disable-sync'],
});
try {
  await fill(broker);
  // Text that is fading in has too little contrast for axe.
  const page = await browser.newPage({ viewport: { width: 1280, height: 800 }, locale: 'en-GB', reducedMotion: 'reduce' });
  page.setDefaultTimeout(30_000);
  const complaints = watch(page);
  for (const [name, scenario] of Object.entries(scenarios)) {
    if (!IS_LONG && ONLY_LONG.includes(name)) continue;
    const began = performance.now();
    await scenario({ page, complaints, broker, shop });
    assert.deepEqual(complaints, [], name);
    console.log(`ok ${name} (${Math.round(performance.now() - began)} ms)`);
  }
} catch (problem) {
  console.log(`FAIL ${problem.stack}`);
  process.exitCode = 1;
} finally {
  await browser.close();
  await Promise.all([broker.remove(), shop.close()]);
}
