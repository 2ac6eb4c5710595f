// The geometry of a stacked chart.

/** @typedef {(?number)[]} Line */
/** @typedef {{ values: Line, open: Line, previous?: Line }} Group */

/**
 * Moves each value to the outer edge of its area. Positive values stack upwards from zero, and
 * negative ones downwards, so that no area covers another.
 * @param {Group[]} groups
 * @returns {(Group & { bases: Line })[]} `bases` has the inner edge for each of `values`.
 */
export function stacked(groups) {
  const [values, open, previous] = [pile(), pile(), pile()];
  return groups.map((group) => {
    const edges = values(group.values);
    return {
      ...group,
      values: edges,
      bases: edges.map((edge, i) => (edge == null ? null : edge - (group.values[i] ?? 0))),
      open: open(group.open),
      previous: group.previous && previous(group.previous),
    };
  });
}

/** @returns {(line: Line) => Line} Adds a line to those that it was given before. */
function pile() {
  /** @type {number[][]} */
  const [above, below] = [[], []];
  return (line) => {
    // A zero stays on the side of its neighbours.
    let sums = (line.find(Boolean) ?? 0) < 0 ? below : above;
    return line.map((value, i) => {
      if (value) sums = value < 0 ? below : above;
      return value == null ? null : (sums[i] = (sums[i] ?? 0) + value);
    });
  };
}
