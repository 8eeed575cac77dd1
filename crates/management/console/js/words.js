/** Words of the HTTP API that people see, in English; `text.js` knows them in other languages. */

/** @type {Record<string, string>} */
export const words = {
  // States of queues, connections and consumers.
  running: 'running', paused: 'paused', converting: 'converting', flow: 'slowed', blocked: 'blocked', blocking: 'would be blocked',
  throttled: 'throttled', down: 'down', up: 'active', single_active: 'active', waiting: 'waits for its turn',
  // A state that only links have.
  starting: 'starting',
  // Types of queues, and objects of policies.
  classic: 'classic', quorum: 'quorum', stream: 'stream',
  queues: 'all queues', classic_queues: 'classic queues', quorum_queues: 'quorum queues', streams: 'streams',
  exchanges: 'only exchanges', all: 'queues and exchanges',
  // Why messages die.
  rejected: 'rejected', expired: 'expired', maxlen: 'dropped because the queue was full', delivery_limit: 'failed too often',
  // Where settings come from.
  argument: 'argument', policy: 'policy', 'operator policy': 'operator policy',
  // Why publishers are blocked.
  'low on memory': 'low on memory', 'low on disk': 'low on disk', 'low on file descriptors': 'low on file descriptors',
  'low on memory & disk': 'low on memory and disk',
  // Uses of memory.
  queue_procs: 'classic queues', quorum_queue_procs: 'quorum queues', stream_queue_procs: 'streams', other_proc: 'everything else',
  // Forms of a body.
  Text: 'Text', Hex: 'Hex',
};
