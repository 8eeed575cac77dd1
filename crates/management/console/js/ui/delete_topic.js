/** The dialog that deletes a topic as a whole. */

import { go } from '../address.js';
import { call, get, path } from '../api.js';
import { bytes } from '../format.js';
import { html } from '../html.js';
import { useLive } from '../live.js';
import { t } from '../text.js';
import { Confirm } from './widgets/dialog.js';

/** @param {{vhost: string, name: string, next: string, onClose: () => void}} props */
export function DeleteTopic({ vhost, name, next, onClose }) {
  const at = path('topics', vhost, name);
  const topic = useLive(() => get(at), [at], { once: true }).data;
  const remove = async () => {
    await call('DELETE', at);
    go(next);
  };
  // Only the leader of a partition knows its size.
  const size = topic?.partitions_without_leader === 0 ? t('They hold {size}.', { size: bytes(topic.bytes) }) : '';
  return html`
    <${Confirm} title=${t('Delete {name}', { name })} action=${t('Delete')} name=${name} onSubmit=${remove} onClose=${onClose}>
      ${t('This deletes the whole topic: its exchange, and its partitions with all their records.')} ${size}
    <//>`;
}
