// The server's history drops its oldest rows. The page keeps them while the user may be reading one.

const ROWS_MAX = 1000;

export const keyOf = row => `${row.id} ${row.at_ms}`;

// Returns the episodes of `latest`, preceded by the rows of `shown` that have been dropped from it.
// Returns null if that would be too many, or if rows between the two may be missing.
export function withDroppedRows(shown, latest) {
  const shownRows = shown.flatMap(({rows}) => rows), latestRows = latest.flatMap(({rows}) => rows);
  if (!shownRows.length) return latest;
  const latestKeys = new Set(latestRows.map(keyOf));
  const droppedCount = shownRows.findIndex(row => latestKeys.has(keyOf(row)));
  if (droppedCount < 0 || droppedCount + latestRows.length > ROWS_MAX) return null;
  const dropped = new Set(shownRows.slice(0, droppedCount));
  const earlier = shown.map(episode => ({...episode, rows: episode.rows.filter(row => dropped.has(row))})).filter(({rows}) => rows.length);
  const [first, ...later] = latest;
  const firstRows = earlier.at(-1)?.at_ms === first.at_ms ? earlier.pop().rows : [];   // An episode can be cut in two.
  return [...earlier, {...first, rows: [...firstRows, ...first.rows]}, ...later];
}
