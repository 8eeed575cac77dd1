/** The progress of a queue's move on the page of a cluster, and its cancellation. */

import assert from 'node:assert/strict';

/** Tries them on the open page of a cluster that copies slowly. */
export async function tryMoves(page, node, { barriers }) {
  const refresh = () => page.getByRole('button', { name: 'Refresh now (R)' }).click();
  const cancel = page.getByRole('button', { name: 'Cancel queue:orders' });
  await node.call('PUT', 'queues/%2F/orders', { durable: true, arguments: { 'x-queue-type': 'stream' } });
  const messages = Array(40).fill({ routing_key: 'orders', payload: 'x'.repeat(100_000) });
  await node.call('POST', 'exchanges/%2F/amq.default/messages', { messages });
  // The queue may be in the first of these groups already.
  const moveTo = (group) => node.call('POST', 'queues/%2F/orders/move', { group });
  await moveTo(1).catch(() => moveTo(2));
  await refresh();
  await page.getByText(/MiB left/).waitFor();
  assert.deepEqual(await barriers(page, 'moves'), []);

  // A real switch is over too soon to look at.
  const [move] = await node.call('GET', 'moves');
  await page.route('**/api/moves', (route) => route.fulfill({ json: [{ ...move, state: 'switching' }] }));
  await refresh();
  await page.getByText('switching').waitFor();
  assert.equal(await cancel.count(), 0);
  await page.unroute('**/api/moves');

  await refresh();
  await cancel.click();
  await page.getByText('Cancelled queue:orders').waitFor();
  await page.getByText('No replica or queue is moving.').waitFor();
}
