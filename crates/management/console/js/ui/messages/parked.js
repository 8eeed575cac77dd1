/** Why a recurring message is parked, in words. */

import { t } from '../../text.js';

/** @param {string} cause */
export function whyParked(cause) {
  return cause === 'user_deleted' ? t('The publishing user is deleted.')
    : cause === 'forbidden' ? t('The publishing user lacks the permission.') : t('No queue would get the copies.');
}
