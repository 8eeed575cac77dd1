/** The page of the audit log, and the overview of a broker whose log fails. */

import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { mkdtemp, rename, rm } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { join } from 'node:path';

import { Broker } from './broker.mjs';

async function search(page, broker, { barriers, evil }) {
  const rows = page.locator('tbody tr');
  const filter = async (label, text) => {
    await page.getByRole('searchbox', { name: label }).fill(text);
    await page.keyboard.press('Enter');
  };
  await broker.call('PUT', `queues/%2F/${encodeURIComponent(evil)}`, { durable: true, arguments: { [evil]: 1 } });
  for (let at = 0; at < 60; at += 1) await broker.call('PUT', `exchanges/%2F/x${at}`, { type: 'direct' });
  await page.getByRole('button', { name: 'Access' }).click();
  await page.getByRole('link', { name: 'Audit log' }).click();
  await rows.filter({ hasText: 'x59' }).first().waitFor();
  await filter('Action', 'put');
  await rows.filter({ hasText: 'login' }).first().waitFor({ state: 'detached' });
  await page.getByRole('link', { name: 'Older records' }).click();
  await rows.filter({ hasText: evil }).first().locator('summary').click();
  assert.equal(await rows.count(), 22);
  assert.equal(await page.locator('img[src="x"]').count(), 0);
  assert.deepEqual(await barriers(page, 'audit'), []);
  await page.setViewportSize({ width: 390, height: 844 });
  assert.ok(await page.evaluate(() => document.documentElement.scrollWidth) <= 390);
  await page.setViewportSize({ width: 1280, height: 800 });
  await page.getByRole('button', { name: 'denied' }).click();
  await page.getByText('No record matches.').waitFor();
  await filter('Action', 'login');
  await rows.filter({ hasText: 'mallory' }).waitFor();
  await page.getByLabel('Before the day').fill('2020-01-01');
  await page.getByText('No record matches.').waitFor();
}

/** Tries both in a page of its own, with the helpers of pages.mjs. */
export async function tryAudit(page, helpers) {
  const directory = await mkdtemp(join(tmpdir(), 'posthouse-audit-'));
  const [key, log] = [join(directory, 'key'), join(directory, 'log')];
  execFileSync(process.env.POSTHOUSE, ['audit', 'make_key', key]);
  const broker = await Broker.start(process.env.POSTHOUSE, { POSTHOUSE__AUDIT__DIR: log, POSTHOUSE__AUDIT__SIGNING_KEY: key });
  try {
    const complaints = helpers.watch(page);
    await page.goto(broker.url);
    await helpers.logIn(page, 'mallory', 'wrong');
    await page.getByText('The user or the password is wrong').waitFor();
    await helpers.logIn(page, 'guest', 'guest');
    await search(page, broker, helpers);
    await rename(log, join(directory, 'away'));
    await assert.rejects(broker.call('PUT', 'vhosts/v', {}), /503/);
    await page.goto(`${broker.url}#/`);
    await page.getByText('The audit log cannot be written.').waitFor();
    assert.deepEqual(complaints, []);
  } finally {
    await page.close();
    await broker.remove();
    await rm(directory, { recursive: true });
  }
}
