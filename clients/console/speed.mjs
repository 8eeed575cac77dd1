/**
 * Measures the console with the profile dist, on a machine that does nothing else:
 *
 *     POSTHOUSE=target/dist/posthouse node clients/console/speed.mjs
 *
 * How long a browser without a cache takes to paint, what it loads, how fast pages are with 100,000 queues and with ten, and what
 * an open page costs the broker. `clients/run --only console` installs what this needs, and Debian's package chromium.
 */

import { readFileSync } from 'node:fs';
import { setTimeout } from 'node:timers/promises';

import { chromium } from 'playwright-core';

import { Broker } from './broker.mjs';

const LOADS = 15;
const ROUNDS = 5;
const FEW = 10;
const MANY = 100_000;
const IDLE_S = 30;

/** Pages, each with what it shows once its figures are there. */
const PAGES = {
  overview: ['', 'text=Connections'], queues: ['queues', 'td a'], 'queues, filtered': ['queues?name=q7&sort=messages', 'td a'],
  'a queue': ['queues/%2F/q7', '.state p'], exchanges: ['exchanges', 'td a'], 'dead letters': ['dead-letters', 'h1'],
  'virtual hosts': ['vhosts', 'td a'], policies: ['policies', 'h1'], node: ['nodes', 'text=Where clients connect'],
};

const median = (numbers) => numbers.toSorted((a, b) => a - b)[numbers.length >> 1];
const span = (numbers) => `${Math.round(median(numbers))} ms (${Math.round(Math.min(...numbers))} to ${Math.round(Math.max(...numbers))})`;

/** Seconds of processor time that a process has used. */
function processorTime({ pid }) {
  const fields = readFileSync(`/proc/${pid}/stat`, 'latin1').split(') ')[1].split(' ');
  return (Number(fields[11]) + Number(fields[12])) / 100;
}

async function logIn(page, broker) {
  await page.goto(broker.url);
  await page.getByLabel('User').fill('guest');
  await page.getByLabel('Password').fill('guest');
  await page.getByRole('button', { name: 'Log in' }).click();
  await page.getByRole('heading', { name: 'Overview' }).waitFor();
}

/** First paints of someone who is logged in and has nothing in the cache, and the bytes that came over the network for it. */
async function paints(browser, broker, session) {
  const times = [];
  let loaded = 0;
  for (let load = 0; load < LOADS; load += 1) {
    const context = await browser.newContext({ storageState: session });
    const page = await context.newPage();
    const network = await context.newCDPSession(page);
    await network.send('Network.enable');
    loaded = 0;
    network.on('Network.loadingFinished', ({ encodedDataLength }) => { loaded += encodedDataLength; });
    await page.goto(broker.url);
    await page.getByRole('heading', { name: 'Overview' }).waitFor();
    times.push(await page.evaluate(() => new Promise((resolve) => {
      const observer = new PerformanceObserver((list) => resolve(list.getEntriesByName('first-contentful-paint')[0].startTime));
      observer.observe({ type: 'paint', buffered: true });
    })));
    // Modules of other pages come after the paint.
    await page.waitForLoadState('networkidle');
    await context.close();
  }
  return { times, loaded };
}

/** How long each page takes until it shows its figures, loaded anew with a warm cache. */
async function pageTimes(page, broker) {
  const times = {};
  for (const [name, [path, shown]] of Object.entries(PAGES)) {
    times[name] = [];
    for (let round = 0; round < ROUNDS; round += 1) {
      await page.goto('about:blank');
      const began = performance.now();
      await page.goto(`${broker.url}#/${path}`);
      await page.locator(shown).locator('visible=true').first().waitFor();
      times[name].push(performance.now() - began);
    }
  }
  return times;
}

async function share(broker) {
  const [began, used] = [performance.now(), processorTime(broker.process)];
  await setTimeout(IDLE_S * 1000);
  return `${(100_000 * (processorTime(broker.process) - used) / (performance.now() - began)).toFixed(2)} %`;
}

/** Measures a broker with that many queues. */
async function measure(browser, queues) {
  const broker = await Broker.start(process.env.POSTHOUSE);
  try {
    const names = Array.from({ length: queues }, (_, at) => ({ name: `q${at}`, vhost: '/', durable: true, auto_delete: false, arguments: {} }));
    await broker.call('POST', 'definitions', { queues: names });
    const context = await browser.newContext();
    const page = await context.newPage();
    await logIn(page, broker);
    const first = await paints(browser, broker, await context.storageState());
    const pages = await pageTimes(page, broker);
    await page.goto(`${broker.url}#/`);
    await setTimeout(2_000);
    const open = await share(broker);
    await context.close();
    await setTimeout(1_000);
    return { first, pages, open, closed: await share(broker) };
  } finally {
    await broker.remove();
  }
}

const browser = await chromium.launch({ executablePath: process.env.CHROMIUM ?? '/usr/bin/chromium' });
try {
  const few = await measure(browser, FEW);
  const many = await measure(browser, MANY);
  console.log(`| | ${FEW} queues | ${MANY.toLocaleString('en')} queues |\n|---|---|---|`);
  const row = (name, ...cells) => console.log(`| ${name} | ${cells.join(' | ')} |`);
  row('first paint, nothing cached', span(few.first.times), span(many.first.times));
  row('loaded for it and after it', ...[few, many].map(({ first }) => `${Math.round(first.loaded / 1000)} KB`));
  for (const name of Object.keys(PAGES)) row(`page "${name}"`, span(few.pages[name]), span(many.pages[name]));
  row('of a core, with the overview open', few.open, many.open);
  row('of a core, with no page open', few.closed, many.closed);
} finally {
  await browser.close();
}
