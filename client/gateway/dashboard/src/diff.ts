// Lays out schemas as lines, and compares two of them. Pure.

/// JSON objects and arrays up to this length stay on one line.
const SHORT = 64;
/// Deeper levels are not indented further, so that the text grows only linearly.
const MAX_INDENT = 24;
/// Texts that differ in more lines count as replaced between their first and last difference.
const MAX_EDITS = 1_500;

/// Splits JSON into tokens. A pattern for whole strings would exhaust the stack on long ones.
function tokens(json: string): string[] {
  const found: string[] = [];
  for (let at = 0; at < json.length; ) {
    let end = at + 1;
    if (json[at] === '"') {
      while (end < json.length && json[end] !== '"') end += json[end] === "\\" ? 2 : 1;
      end += 1;
    } else if (/[^\s{}[\]:,]/.test(json.charAt(at))) {
      while (/[^\s{}[\]:,"]/.test(json.charAt(end))) end += 1;
    }
    const token = json.slice(at, end);
    if (token.trim() !== "") found.push(token);
    at = end;
  }
  return found;
}

const opens = (token: string) => token === "{" || token === "[";
const closes = (token: string) => token === "}" || token === "]";
const spaced = (token: string) => (token === ":" || token === "," ? `${token} ` : token);

/// Returns the index of the token that closes the one at `start`, if the text up to there is short.
function shortEnd(all: string[], start: number): number | undefined {
  for (let at = start, depth = 0, length = 0; at < all.length; at += 1) {
    const token = all[at] ?? "";
    length += spaced(token).length;
    if (length > SHORT) break;
    depth += opens(token) ? 1 : closes(token) ? -1 : 0;
    if (depth === 0) return at;
  }
  return undefined;
}

/// The text of the first member with this name, at any depth, without the white space between its tokens.
export function memberText(json: string, name: string): string | undefined {
  const all = tokens(json);
  const start = 2 + all.findIndex((token, at) => token === `"${name}"` && all[at + 1] === ":");
  for (let at = start, depth = 0; start >= 2 && at < all.length; at += 1) {
    depth += opens(all[at] ?? "") ? 1 : closes(all[at] ?? "") ? -1 : 0;
    if (depth === 0) return all.slice(start, at + 1).join("");
  }
  return undefined;
}

/// Indents JSON without parsing it: members keep their order, and numbers their digits.
export function jsonLines(json: string): string[] {
  const all = tokens(json);
  const lines: string[] = [];
  let line = "";
  let depth = 0;
  const next = (step: number) => {
    lines.push(line);
    depth = Math.max(0, depth + step);
    line = "  ".repeat(Math.min(depth, MAX_INDENT));
  };
  for (let at = 0; at < all.length; at += 1) {
    const token = all[at] ?? "";
    const end = opens(token) && depth > 0 ? shortEnd(all, at) : undefined;
    if (end !== undefined) {
      line += all.slice(at, end + 1).map(spaced).join("");
      at = end;
      continue;
    }
    if (closes(token) && line.trim() !== "") next(-1);
    else if (closes(token)) line = line.slice(2);
    line += token === "," ? token : spaced(token);
    if (opens(token) || token === ",") next(token === "," ? 0 : 1);
  }
  return [...lines, line];
}

export interface Line {
  /// From 1.
  number: number;
  text: string;
}

/// A line of each text. A changed row may lack one of them.
export interface Row {
  same: boolean;
  old?: Line | undefined;
  new?: Line | undefined;
}

/// Returns the indexes of the lines that both texts keep (Myers, "An O(ND) Difference Algorithm").
function kept(a: string[], b: string[]): [number, number][] | undefined {
  // `rounds[d][k + d]` is the furthest index in `a` that `d` edits reach on the diagonal `k`.
  const rounds: Int32Array[] = [];
  const reach = (d: number, k: number) => rounds[d]?.[k + d] ?? 0;
  const previous = (d: number, k: number) => (k === -d || (k !== d && reach(d - 1, k - 1) < reach(d - 1, k + 1)) ? k + 1 : k - 1);
  const start = (d: number, k: number) => reach(d - 1, previous(d, k)) + (previous(d, k) < k ? 1 : 0);
  for (let d = 0; d <= MAX_EDITS; d += 1) {
    const round = new Int32Array(2 * d + 1);
    rounds.push(round);
    for (let k = -d; k <= d; k += 2) {
      let x = start(d, k);
      while (x < a.length && a[x] === b[x - k]) x += 1;
      round[k + d] = x;
      if (x < a.length || x - k < b.length) continue;
      const pairs: [number, number][] = [];
      for (; d >= 0; k = previous(d, k), d -= 1) {
        for (let at = reach(d, k) - 1; at >= start(d, k); at -= 1) pairs.push([at, at - k]);
      }
      return pairs.reverse();
    }
  }
  return undefined;
}

/// The lines that two texts share at their start and at their end.
function keptEnds(a: string[], b: string[]): [number, number][] {
  const [head, tail] = commonEnds(a, b);
  const pairs = (count: number, x: number, y: number) => Array.from({ length: count }, (_, i): [number, number] => [x + i, y + i]);
  return [...pairs(head, 0, 0), ...pairs(tail, a.length - tail, b.length - tail)];
}

/// Returns the lengths of the common start and of the common end, which do not overlap.
export function commonEnds(a: string[], b: string[]): [number, number] {
  const most = Math.min(a.length, b.length);
  let head = 0;
  let tail = 0;
  while (head < most && a[head] === b[head]) head += 1;
  while (head + tail < most && a[a.length - 1 - tail] === b[b.length - 1 - tail]) tail += 1;
  return [head, tail];
}

/// Aligns two texts. A comma at the end of a line is no difference: it only says that another line follows.
export function compare(old: string[], fresh: string[]): Row[] {
  const bare = (lines: string[]) => lines.map((line) => (line.endsWith(",") ? line.slice(0, -1) : line));
  const [a, b] = [bare(old), bare(fresh)];
  const line = (lines: string[], at: number): Line => ({ number: at + 1, text: lines[at] ?? "" });
  const rows: Row[] = [];
  let [x, y] = [0, 0];
  const changedUpTo = (endX: number, endY: number) => {
    while (x < endX || y < endY) rows.push({ same: false, old: x < endX ? line(old, x++) : undefined, new: y < endY ? line(fresh, y++) : undefined });
  };
  for (const [keptX, keptY] of kept(a, b) ?? keptEnds(a, b)) {
    changedUpTo(keptX, keptY);
    rows.push({ same: true, old: line(old, x++), new: line(fresh, y++) });
  }
  changedUpTo(a.length, b.length);
  return rows;
}
