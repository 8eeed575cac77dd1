/** Topics, consumer groups, ACLs and subjects, through a node of a cluster that leads neither partition nor group. */

import assert from 'node:assert/strict';
import { setTimeout as sleep } from 'node:timers/promises';

import { Broker } from './broker.mjs';

const TOPIC = 'topics/%2F/clicks';
const GROUP = 'consumer-groups/%2F/billing';
/** Records in partition 0 after the broken one, which is more than a page. */
const CLICKS = 60;
/** The first tasks run always, and the others with POSTHOUSE_LONG. */
const QUICK_TASKS = 5;
/** The API does not say which node leads the definitions, so these tasks run at two nodes. */
const OF_DEFINITIONS = /subject|ACLs/;

/** Gives the topic a first record that its schema cannot decode, and a group that stands at that record. */
async function fill(node, evil) {
  await node.call('PUT', TOPIC, { partitions: 3 });
  const register = (...fields) => node.call('POST', 'registry/%2F/subjects/clicks-value/versions', {
    schema: JSON.stringify({ type: 'record', name: 'Click', fields: [{ name: 'page', type: 'string' }, ...fields] }) });
  const { id } = await register();
  await register({ name: 'referrer', type: 'string', default: evil });
  const send = (record) => node.call('POST', `${TOPIC}/records`, { partition: 0, ...record });
  const broken = Buffer.from([0, 0, 0, 0, id, 80, 47, 99, 97]).toString('base64');
  await send({ key: btoa('customer-0'), value: broken, encoding: 'base64' });
  for (let at = 1; at <= CLICKS; at += 1) {
    await send({ key: `customer-${at}`, value: JSON.stringify({ page: `/items/${at}/` }), schema: String(id) });
  }
  await send({ partition: 1, key: evil, value: evil, headers: { note: evil, [evil]: 'x' } });
  for (const name of ['jobs-10', 'jobs-2']) await node.call('PUT', `queues/%2F/${name}`, { durable: true });
  await node.call('PUT', 'users/ann', { password: 'secret', tags: 'management' });
  await node.call('PUT', 'permissions/%2F/ann', { configure: '', write: '', read: '' });
}

/** Keeps a member in the group, which joins again as a real one does when its coordinator moves. */
async function startConsumer(node) {
  const join = async () => {
    const group = await node.call('GET', GROUP).catch((error) => assert.match(error.message, /: 404 /));
    if (group?.members.length && group.partitions.length) return true;
    if (group) await node.emptyGroup('billing');
    await node.joinGroup('billing', 'clicks');
    return false;
  };
  while (!await join().catch(() => false)) await sleep(500);
  let isStopped = false;
  const running = (async () => {
    while (!isStopped) await join().catch(() => false).then(() => sleep(1000, null, { ref: false }));
  })();
  return () => {
    isStopped = true;
    return running;
  };
}

/** Leaves a group with an offset and no member. It tries again if the coordinator moves. */
async function commitAndLeave(node, name, topic) {
  const attempt = async () => {
    await node.joinGroup(name, topic);
    await node.emptyGroup(name);
    const { members, partitions } = await node.call('GET', `consumer-groups/%2F/${name}`);
    return !members.length && partitions.length > 0;
  };
  while (!await attempt().catch(() => false)) await sleep(500);
}

/** What a user does. Buttons and fields are those of the dialog while one is open. */
function userOf(page, node, barriers) {
  const place = page.locator('main, dialog').last();
  const button = (name) => place.getByRole('button', { name, exact: typeof name === 'string' });
  const field = (label) => place.locator(`.field > span:text-is("${label}") + *`);
  return {
    button,
    visit: (path) => page.goto(`${node.url}#/${path}`),
    press: (name) => button(name).click(),
    follow: (name) => place.getByRole('link', { name }).click(),
    type: (label, text) => field(label).fill(text),
    pick: (label, option) => field(label).selectOption(option),
    confirm: (name) => place.getByLabel('to confirm').fill(name),
    sees: (text) => place.getByText(text).first().waitFor(),
    seesRow: (name) => place.getByRole('row', { name }).first().waitFor(),
    isTold: (reason) => place.getByRole('alert').filter({ hasText: reason }).first().waitFor(),
    async open(name) {
      await button(name).click();
      await page.getByRole('dialog').waitFor();
    },
    async close(name) {
      await button(name).click();
      await page.locator('dialog').waitFor({ state: 'detached' });
    },
    async inspect(where) {
      assert.equal(await page.locator('img[src="x"]').count(), 0, where);
      assert.deepEqual(await barriers(page, where), []);
    },
  };
}

/** Goes on at a node that is none of the leaders, and returns it. */
async function avoid(leaders, { page, nodes, names }, path) {
  const node = nodes[names.findIndex((name) => !leaders.includes(name))];
  assert.ok(leaders.every((name) => name === null || names.includes(name)), `${leaders} are among ${names}`);
  await page.goto(`${node.url}#/${path}`);
  await page.getByLabel('Refresh', { exact: true }).selectOption('2');
  return node;
}

const committed = async (node) => (await node.call('GET', GROUP)).partitions.find((row) => row.partition === 0).offset;

const tasks = {
  async 'numbers tell queues from partitions'({ page, user }) {
    await page.locator('.figures div', { hasText: `Retained records${CLICKS + 2}` }).waitFor();
    await page.locator('.figures div', { hasText: /^In queues0$/ }).waitFor();
    await page.locator('.figures div', { hasText: /^Queues2$/ }).getByRole('link').click();
    await user.sees('jobs-10');
    assert.deepEqual(await page.locator('tbody .name a').allInnerTexts(), ['jobs-2', 'jobs-10']);
    await user.follow('Partitions 3');
    await user.follow('clicks-0');
    await user.sees('A stream: consumers read it');
    assert.equal(await page.getByText(/0 consumers|None\. Its messages/).count(), 0);
    await user.follow('Readers');
    await user.seesRow(`billing 1 0 ${CLICKS + 1}`);
    await user.follow('Messages');
    await user.sees('customer-1');
  },

  async 'a newcomer finds the record at which a group is stuck, and skips it'(scene) {
    const { page, node, user, picture, stopConsumer } = scene;
    await user.visit('');
    await user.follow('See the group');
    await user.sees('The value cannot be decoded by its schema');
    await user.sees('customer-0');
    await user.sees(/^at least \d/);
    await user.inspect('group');
    await picture(page, 'console-group');
    await user.open('Skip this record');
    await user.sees('Stop the consumers of this group first.');
    assert.ok(await user.button('Skip').isDisabled());
    await user.inspect('skip');
    await stopConsumer();
    await node.emptyGroup('billing');
    await user.close('Skip');
    await user.sees('"page": "/items/1/"');
    assert.equal(await committed(node), 1);

    await user.open('Skip this record');
    await node.call('POST', `${GROUP}/reset`, { topic: 'clicks', partition: 0, to: '5' });
    await user.press('Skip');
    await user.isTold('no longer at this record');
    await user.close('Cancel');
    assert.equal(await committed(node), 5);
    await user.follow('See the records from here on');
    await user.sees('customer-2');
  },

  async 'offsets are reset after a preview'({ node, user }) {
    await user.visit(GROUP);
    await user.open('Reset offsets');
    await user.pick('Partition', '0');
    await user.pick('Move', 'time');
    await user.type('Local time', '2999-01-01T10:00');
    await user.isTold('in the past');
    await user.pick('Move', 'offset');
    await user.type('Offset', '999');
    await user.isTold('got 999');
    assert.ok(await user.button('Reset offsets').isDisabled());
    await user.type('Offset', '20');
    await user.seesRow('clicks 0 5 20 56 41');
    await user.inspect('reset');
    assert.equal(await committed(node), 5);
    await user.close('Reset offsets');
    assert.equal(await committed(node), 20);
  },

  async 'records are read and searched'({ page, user, evil }) {
    const firstKey = (text) => page.locator('td.record-key').first().getByText(text, { exact: true }).waitFor();
    await user.visit(TOPIC);
    await firstKey(evil);
    await user.press('More records');
    await user.sees(`${CLICKS + 2} records.`);
    await user.sees('cannot be decoded');
    await user.press(`cannot be decoded ${evil}`);
    await page.locator('pre', { hasText: evil }).waitFor();
    await user.inspect('records');
    const searches = [['Key is', 'customer-3', 'customer-3'], ['Value contains', '/7/"', 'customer-7'],
      ['Header', `note=${evil}`, evil]];
    for (const [label, text, key] of searches) {
      await user.type(label, text);
      await user.press('Search');
      await firstKey(key);
      await user.sees('1 record. Searched 62 of 62');
      await user.type(label, '');
    }
    await user.pick('Partition', '0');
    await user.pick('Show', 'offset');
    await user.type('Offset', '999');
    await user.press('Search');
    await user.isTold('999');
    await user.type('Offset', '30');
    await user.press('Search');
    await firstKey('customer-30');
    await user.pick('Show', 'time');
    await user.type('Local time', '2020-01-01T10:00');
    await user.press('Search');
    await firstKey('customer-0');
  },

  async 'invalid JSON is found among lagging partitions, and hidden characters are shown'({ page, node, user }) {
    const [topic, group] = ['topics/%2F/orders', 'consumer-groups/%2F/shipping'];
    const send = (partition, record) => node.call('POST', `${topic}/records`, { partition, ...record });
    await node.call('PUT', topic, { partitions: 8 });
    for (let at = 0; at < 14; at += 1) await send(at % 7, { value: '{"order": 1}' });
    await send(7, { key: 'ab\u200b ', value: '{"to": "\u202eab', headers: { '\x1b[2J': 'a\n' } });
    await commitAndLeave(node, 'shipping', 'orders');
    await user.visit(group);
    await user.open('Reset offsets');
    // The group has no offset there yet, as when a partition's first record is the bad one.
    await user.pick('Partition', '7');
    await user.seesRow(/^orders 7 \D 0 1 1$/);
    await user.pick('Partition', '');
    await user.seesRow(/^orders 1 /);
    await user.close('Reset offsets');
    const shown = ['partition 7, offset 0', 'is not valid JSON', 'ab\\u200b\\u0020', '\\u001b[2J', 'a\\n'];
    for (const text of shown) await user.sees(text);
    assert.equal(await page.locator('pre').innerText(), '{"to": "\\u202eab');
    await user.open('Reset offsets');
    await user.pick('Move', 'latest');
    await user.sees('In these 8 partitions, the lag changes from 15 to 0.');
    await user.close('Cancel');
    await user.follow('See the records from here on');
    await user.seesRow('invalid JSON {"to": "\\u202eab');
    await user.open('Trim');
    await user.pick('Delete', 'latest');
    await user.sees('Offsets deleted in these 8 partitions: 15.');
    await user.close('Cancel');
    await user.visit('queues/%2F/orders-7/messages');
    await user.seesRow(/ab\\u200b\\u0020 .*\\u202eab/);
    await user.visit('queues/%2F/orders-1/messages');
    await user.seesRow('(no key)');

    await node.call('POST', `${topic}/trim`, { partition: 0, before: '1' });
    await user.visit(`${group}?next=orders/0`);
    await user.sees('The records before offset 1 were deleted before the group read them.');
    // A partition of three nodes loses its leader only together with the group's coordinator.
    const lacking = { ...await node.call('GET', group), partitions_without_leader: 1 };
    await page.route(`**/api/${group}`, (route) => route.fulfill({ json: lacking }));
    await user.sees('14 no leader');
    await page.unrouteAll({ behavior: 'wait' });
    await user.visit('topics');
    for (const path of [group, topic]) await node.call('DELETE', path);
  },

  async 'a search is stopped and continued'({ page, user }) {
    // This topic is searched too soon to stop. So the first step is made short, and the second gets no answer.
    await page.route('**/records/read', (route) => {
      const body = route.request().postDataJSON();
      return body.cursor ? undefined : route.continue({ postData: { ...body, count: 1 } });
    });
    await user.visit(`${TOPIC}?value=items/1`);
    await user.sees(/1 record. Searched \d+ of 62/);
    await page.getByRole('progressbar').waitFor();
    await Promise.all([page.waitForEvent('requestfailed'), user.press('Stop')]);
    await page.unroute('**/records/read');
    await user.press('Continue');
    await user.sees('11 records. Searched 62 of 62');
  },

  async 'a record that is sent appears live, and is sent again unchanged'({ node, user, evil }) {
    await user.visit(`${TOPIC}?start=live`);
    await user.sees('Waiting for more');
    await user.open('Send a record');
    await user.type('Key', `new ${evil}`);
    await user.type('Value', '{"page": 1}');
    await user.type('Headers', '{"by": "hand"}');
    await user.pick('Format', 'latest');
    await user.press('Send');
    await user.isTold(/page|schema/);
    await user.type('Value', JSON.stringify({ page: '/live', referrer: evil }));
    await user.inspect('send');
    await user.close('Send');
    await user.press(/\/live/);
    await user.open('Send again');
    await user.close('Send');
    await user.sees('2 records.');
    const { records: [copy, first] } = await node.call('POST', `${TOPIC}/records/read`, { key: `new ${evil}` });
    assert.deepEqual([copy.value, copy.headers], [first.value, first.headers]);
  },

  async 'a topic is created, configured, extended, trimmed and deleted'(scene) {
    const { node, user } = scene;
    const read = () => node.call('GET', 'topics/%2F/views');
    await user.visit('topics');
    await user.open('Create a topic');
    await user.type('Name', 'views');
    await user.type('Keep records for', 'soon');
    await user.press('Create');
    await user.isTold('soon');
    await assert.rejects(read(), /404/);
    await user.type('Keep records for', '2d');
    await user.close('Create');
    await user.sees('No record is here.');
    for (const value of ['a', 'b']) await node.call('POST', 'topics/%2F/views/records', { value });
    await avoid([(await read()).partitions[0].leader], scene, 'topics/%2F/views');
    await user.open('Send a record');
    await user.close('Send');
    await user.sees('3 records.');
    await user.follow('Settings');
    await user.open('Change retention.ms');
    await user.type('Value', 'never');
    await user.isTold('never');
    await user.type('Value', '3d');
    await user.close('Save');
    await user.sees('259200000');
    await user.inspect('settings');
    await user.open('Change cleanup.policy');
    await user.pick('Value', 'compact');
    await user.sees('This change can delete records.');
    assert.ok(await user.button('Save').isDisabled());
    await user.close('Cancel');
    await user.open('Trim');
    await user.type('Offset', '4');
    await user.isTold('got 4');
    await user.pick('Delete', 'time');
    await user.type('Local time', '2999-01-01T10:00');
    await user.isTold('in the past');
    await user.pick('Delete', 'offset');
    await user.type('Offset', '2');
    await user.seesRow('0 0 2 2');
    assert.equal((await read()).partitions[0].first_offset, 0);
    await user.confirm('views');
    await user.inspect('trim');
    await user.close('Delete records');
    await user.open('Add partitions');
    await user.close('Add');
    const { partitions } = await read();
    assert.deepEqual([partitions.length, partitions[0].first_offset], [2, 2]);
    await user.open('Delete');
    await user.confirm('views');
    await user.close('Delete');
    await assert.rejects(read(), /404/);
  },

  async 'the search box leads to a subject, whose versions are compared'({ page, user, evil }) {
    const box = page.getByRole('combobox', { name: 'Find anything' });
    const wanted = [['bill', 'billing Consumer group'], ['ann', 'ann User'], ['clicks', 'clicks Topic']];
    for (const [text, name] of wanted) {
      await box.fill(text);
      await page.getByRole('option', { name }).waitFor();
    }
    await user.inspect('search');
    await box.fill('clicks-val');
    await box.press('Enter');
    await page.locator('ins', { hasText: evil }).waitFor();
    await user.sees('Version 2 can read the data of version 1.');
    await user.inspect('subject');
    await user.pick('Version', '1');
    await page.locator('del', { hasText: evil }).waitFor();
    await user.follow('Schema registry');
    await user.seesRow('clicks-value Avro clicks BACKWARD 2');
  },

  async 'ACLs are edited, and the deciding one is named'({ node, user, evil }) {
    await user.visit('acls');
    await user.open('Add an ACL');
    await user.type('User', 'ann');
    await user.type('Name', evil);
    await user.pick('Matches', 'prefixed');
    await user.close('Save');
    await user.pick('User', 'ann');
    await user.type('Name', `${evil}.eu`);
    await user.press('Find out');
    await user.sees(`Yes. This ACL decides: allow User:ann read topic ${evil}`);
    await user.open(/^Change allow/);
    await user.pick('Effect', 'deny');
    await user.close('Save');
    await user.press('Find out');
    await user.sees('No. This ACL decides: deny');
    await user.open(/^Change deny/);
    await user.type('Name', 'clicks ');
    await user.close('Save');
    await user.sees('clicks\\u0020');
    await user.inspect('acls');
    await user.open(/^Delete deny/);
    await user.close('Delete');
    assert.deepEqual(await node.call('GET', 'acls'), []);
  },

  async 'a user who may only describe is refused everything else'({ page, node, user, logIn, logOut }) {
    const allow = (operation, resource, name) => (
      node.call('POST', 'acls/%2F', { principal: 'ann', operation, resource, name }));
    const state = () => Promise.all([node.call('GET', TOPIC), node.call('GET', 'acls'), committed(node)]);
    const refusal = /\bann\b|authori[sz]|administrator|may not/i;
    const isRefused = async (dialog, fillIn, action) => {
      await user.open(dialog);
      await fillIn?.();
      if (action) await user.press(action);
      await user.isTold(refusal);
      await user.close('Cancel');
    };
    await user.visit('acls');
    await logOut(page, 'guest');
    await logIn(page, 'ann', 'secret');
    await isRefused('Add an ACL', () => user.type('User', 'ann').then(() => user.type('Name', '*')), 'Save');
    await user.visit('subjects/%2F/clicks-value');
    await user.isTold(refusal);
    await user.follow('Schema registry');
    await user.sees('No subject is here.');
    for (const path of [TOPIC, GROUP]) {
      await user.visit(path);
      await page.getByRole('heading', { name: path.split('/').at(-1) }).waitFor();
      await user.isTold('you may not see it');
    }
    await page.getByRole('combobox', { name: 'Find anything' }).fill('billing');
    await page.getByText('Nothing has such a name.').waitFor();
    await allow('describe', 'cluster');
    await allow('describe', 'topic', 'clicks');
    await allow('describe_configs', 'topic', 'clicks');
    await allow('describe', 'group', 'billing');
    const before = await state();
    await user.visit('acls');
    await isRefused(/^Change allow User:ann describe topic/, () => user.pick('Operation', 'all'), 'Save');
    await isRefused(/^Delete allow User:ann describe topic/, null, 'Delete');
    for (const query of ['start=live', 'key=customer-1']) {
      await user.visit(`${TOPIC}?${query}`);
      await page.reload();
      await user.isTold(refusal);
    }
    await user.visit('topics');
    await isRefused('Create a topic', () => user.type('Name', 'hers'), 'Create');
    await user.follow('clicks');
    await user.isTold(refusal);
    await isRefused('Send a record', null, 'Send');
    await isRefused('Add partitions', null, 'Add');
    await isRefused('Trim', () => user.pick('Delete', 'latest'));
    await isRefused('Delete', () => user.confirm('clicks'), 'Delete');
    await user.follow('Settings');
    await isRefused('Change retention.ms', () => user.type('Value', '1h'));
    await user.visit(GROUP);
    await user.isTold(refusal);
    assert.equal(await page.getByText('customer-').count(), 0);
    await isRefused('Reset offsets');
    await isRefused('Delete', () => user.confirm('billing'), 'Delete');
    assert.deepEqual(await state(), before);
    await allow('read', 'topic', 'clicks');
    await page.reload();
    await isRefused('Skip this record');
    assert.equal(await committed(node), before.at(-1));
    await logOut(page, 'ann');
    await logIn(page, 'guest', 'guest');
    await page.locator('summary', { hasText: 'guest' }).waitFor();
  },

  async 'a group is deleted'({ node, user }) {
    await user.visit(GROUP);
    await user.open('Delete');
    await user.confirm('billing');
    await user.close('Delete');
    await assert.rejects(node.call('GET', GROUP), /404/);
  },
};

/** Tries them in a page of its own, with the helpers of pages.mjs. */
export async function tryTopics(page, helpers) {
  const nodes = await Broker.startCluster(process.env.POSTHOUSE, 3, { POSTHOUSE__KAFKA__MAX_GROUP_DELAY: '1s' });
  try {
    await fill(nodes[0], helpers.evil);
    const stopConsumer = await startConsumer(nodes[0]);
    const names = await Promise.all(nodes.map(async (one) => (await one.call('GET', 'overview')).node));
    const complaints = helpers.watch(page);
    await nodes[0].call('PUT', 'cluster-name', { name: 'shop' });
    await page.setViewportSize({ width: 1440, height: 900 });
    for (const { url } of nodes) {
      await page.goto(url);
      await helpers.logIn(page, 'guest', 'guest');
      await page.getByRole('heading', { name: 'Overview' }).waitFor();
    }
    for (const [name, task] of Object.entries(tasks).slice(0, process.env.POSTHOUSE_LONG ? Infinity : QUICK_TASKS)) {
      // A new cluster moves its leaders.
      const [topic, group] = await Promise.all([TOPIC, GROUP].map((path) => nodes[0].call('GET', path)));
      const tryAt = (node) => (
        task({ ...helpers, page, node, nodes, names, stopConsumer, user: userOf(page, node, helpers.barriers) }));
      const node = await avoid([topic.partitions[0].leader, group.node], { page, nodes, names }, '');
      await tryAt(node);
      if (OF_DEFINITIONS.test(name)) await tryAt(await avoid([names[nodes.indexOf(node)]], { page, nodes, names }, ''));
      assert.deepEqual(complaints, [], name);
    }
  } finally {
    await page.close();
    await Promise.all(nodes.map((node) => node.remove()));
  }
}
