// The recent traffic of each node, from the counters in successive views.

export const HISTORY = 40;
/** After a longer gap, such as a hidden tab, the history starts again. */
const GAP_SECONDS = 15;

/** @type {Map<string, Traffic[]>} */
const samples = new Map();

/** @param {NodeView} node */
export function record({ name, traffic }) {
  const history = samples.get(name) ?? [];
  const elapsed = (traffic?.uptime_seconds ?? 0) - (history.at(-1)?.uptime_seconds ?? 0);
  if (!traffic) samples.delete(name);
  // A cached page can be up to a second older than the previous one.
  else if (elapsed < -1 || elapsed > GAP_SECONDS) samples.set(name, [traffic]);
  else if (elapsed >= 0.5) samples.set(name, [...history.slice(-HISTORY), traffic]);
}

/** Per second, oldest first. @param {string} name @param {Counter} counter */
export function rates(name, counter) {
  return (samples.get(name) ?? []).flatMap((now, at, all) => {
    const before = all[at - 1];
    return before ? [Math.max(now[counter] - before[counter], 0) / (now.uptime_seconds - before.uptime_seconds)] : [];
  });
}
