// Computes line diffs with Myers' algorithm.

/**
 * The largest edit distance that is searched by default. Texts that differ by more have little in
 * common, and diffing them would be slow.
 */
const EDIT_DISTANCE_MAX = 1500;

/** Splits text into lines, keeping their line endings: `\n`, `\r\n` or `\r`. */
export function splitLines(text) {
  return text.match(/[^\r\n]*(?:\r\n|\r|\n)|[^\r\n]+$/g) ?? [];
}

/**
 * Diffs two arrays of lines. Returns steps `{ kind, before, after }`, where `before` and `after`
 * are line indexes and `kind` is `" "` (unchanged), `"-"` (removed) or `"+"` (added). If more
 * than `distanceMax` lines differ, all lines from the first difference to the last count as changed.
 */
export function diffLines(before, after, distanceMax = EDIT_DISTANCE_MAX) {
  let start = 0;
  while (start < before.length && start < after.length && before[start] === after[start]) start++;
  let [beforeEnd, afterEnd] = [before.length, after.length];
  while (beforeEnd > start && afterEnd > start && before[beforeEnd - 1] === after[afterEnd - 1]) {
    beforeEnd--;
    afterEnd--;
  }
  const same = (count, old, now) =>
    Array.from({ length: count }, (_, index) => ({
      kind: " ",
      before: old + index,
      after: now + index,
    }));
  const [old, now] = [before.slice(start, beforeEnd), after.slice(start, afterEnd)];
  const middle = myersDiff(old, now, start, distanceMax);
  return same(start, 0, 0).concat(middle, same(before.length - beforeEnd, beforeEnd, afterEnd));
}

/** Finds the shortest edit script with Myers' algorithm. */
function myersDiff(before, after, offset, distanceMax) {
  const middle = distanceMax + 1;
  const furthest = new Int32Array(2 * middle + 1); // per diagonal: lines of `before` consumed
  const history = []; // a snapshot of `furthest` before each round
  for (let count = 0; count <= distanceMax; count++) {
    history.push(furthest.slice(middle - count - 1, middle + count + 2));
    for (let diagonal = -count; diagonal <= count; diagonal += 2) {
      const at = middle + diagonal;
      const isDown =
        diagonal === -count || (diagonal !== count && furthest[at - 1] < furthest[at + 1]);
      let x = isDown ? furthest[at + 1] : furthest[at - 1] + 1;
      while (
        x < before.length &&
        x - diagonal < after.length &&
        before[x] === after[x - diagonal]
      ) {
        x++;
      }
      furthest[at] = x;
      if (x >= before.length && x - diagonal >= after.length) {
        return backtrack(before, after, offset, history);
      }
    }
  }
  const removed = before.map((_, index) => ({ kind: "-", before: offset + index }));
  return removed.concat(after.map((_, index) => ({ kind: "+", after: offset + index })));
}

/** Reconstructs the edit script by backtracking from the end to the start. */
function backtrack(before, after, offset, history) {
  const steps = [];
  let [x, y] = [before.length, after.length];
  for (let count = history.length - 1; count >= 0; count--) {
    const diagonal = x - y;
    const furthest = history[count];
    const at = diagonal + count + 1;
    const isDown =
      diagonal === -count || (diagonal !== count && furthest[at - 1] < furthest[at + 1]);
    const fromX = count === 0 ? 0 : furthest[isDown ? at + 1 : at - 1];
    const fromY = count === 0 ? 0 : fromX - (isDown ? diagonal + 1 : diagonal - 1);
    while (x > fromX && y > fromY) {
      steps.push({ kind: " ", before: offset + --x, after: offset + --y });
    }
    if (count > 0) {
      steps.push(isDown ? { kind: "+", after: offset + --y } : { kind: "-", before: offset + --x });
    }
  }
  return steps.reverse();
}
