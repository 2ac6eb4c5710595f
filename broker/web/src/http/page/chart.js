// A chart of windows: every value is a step as wide as its window, so what a point stands for can be seen and clicked.

import uPlot from './vendor/uPlot.esm.js';
import { colour, faded, seriesToken } from './colours.js';
import { h } from './dom.js';
import { axis, day, duration, isSameDay, minute, moment, second, unrounded } from './format.js';
import { stacked } from './stack.js';
import { isMajor } from './losses.js';
import { gestures } from './gestures.js';

const rem = () => parseFloat(getComputedStyle(document.documentElement).fontSize);
/** Lines grow with the type, or they vanish on a wall. */
const unit = () => rem() / 14;
const font = (px) => `${px}px system-ui, -apple-system, "Segoe UI", Roboto, sans-serif`;
const charts = new Set();
export const repaint = () => charts.forEach((chart) => chart.redraw());

const stepped = uPlot.paths.stepped({ align: 1 });
const linear = uPlot.paths.linear();
const STEP_PX_MIN = 7; // narrower steps are more upright strokes than line
const SHADED_LOSSES_MAX = 20; // more would hide the lines, so they are marked along the top

/**
 * Labels for a time axis. Midnight is labelled with its date. Without one, the first label has the
 * date, unless that is today.
 * @param {number[]} times
 * @param {(time: number) => string} clock
 * @returns {string[]}
 */
function timeLabels(times, clock) {
  const isMidnight = (time) => !isSameDay(time - 1, time);
  const hasDate = times.some(isMidnight);
  return times.map((time, i) => {
    if (isMidnight(time)) return day(time).replace(/,? (?=\d{4}$)/, '\n');
    return i || hasDate ? clock(time) : moment(time, clock).replace(/, (?=[^,]*$)/, '\n');
  });
}

/**
 * Options: format(value), onZoom(from, to), onHover(time | null), onPick(time, group index),
 * tip(time, group index), which gives the content of the tooltip at the cursor.
 * With `zero: false` the axis fits the values, and with `stack` the groups are stacked areas.
 * Then `draw(data, from, to)` with data as `results` gives it: starts, open, groups, threshold, band, firing.
 * If the groups have `previous`, these values of an earlier period are drawn dashed.
 */
export function windowChart(
  place,
  { format, onZoom, onHover = (_start, _time) => {}, onPick, tip = null, smooth = false, zero = true, stack = false },
) {
  let plot = null;
  let shape = '';
  let data = null;
  let range = [0, 1];
  let focus = null;
  let hand = null;
  const tooltip = h('div', { class: 'tooltip', hidden: true, 'aria-hidden': 'true' });
  const column = h('div', { class: 'window-column', hidden: true });

  const strokeOf = (i) => () => {
    const c = colour(seriesToken(data.groups[i].slot ?? i));
    return focus != null && focus !== i ? faded(c, 0.18) : c;
  };
  const narrow = (u) =>
    smooth || (data.step / 1000 / (range[1] - range[0])) * u.over.clientWidth < STEP_PX_MIN * unit();
  const path = (u, ...rest) => (narrow(u) && !stack ? linear : stepped)(u, ...rest);

  const compared = () => data.groups.filter((group) => group.previous);

  function build() {
    plot?.destroy();
    const small = Math.round(rem() * 0.8);
    const groups = data.groups.map((_, i) => i);
    plot = new uPlot(
      {
        width: place.clientWidth || 300,
        height: place.clientHeight || 180,
        padding: [small, small * 1.4, 0, 0],
        legend: { show: false },
        cursor: {
          y: false,
          points: { show: false },
          // Its own selection would also run in each chart that shares the cursor.
          drag: { x: false, y: false, setScale: false },
          sync: { key: 'time', setSeries: false, scales: ['x', null] },
          bind: { dblclick: () => null },
        },
        scales: { x: { time: true, range: () => range }, y: { range: (_, min, max) => yRange(min, max) } },
        axes: [
          {
            stroke: () => colour('quiet'),
            font: font(small),
            size: (_, labels) => small * (labels?.some((it) => it.includes('\n')) ? 3.4 : 2),
            gap: small * 0.4,
            space: small * 7,
            grid: { show: false },
            ticks: { stroke: () => colour('line'), size: 4, width: 1 },
            values: (_, ticks) => timeLabels(ticks.map((t) => t * 1000), range[1] - range[0] < 240 ? second : minute),
          },
          {
            stroke: () => colour('quiet'),
            font: font(small),
            size: (u, values) =>
              values ? small * (0.9 + 0.62 * Math.max(...values.map((v) => v.length))) : 40,
            gap: small * 0.55,
            space: small * 4,
            grid: { stroke: () => colour('line'), width: 1 },
            ticks: { show: false },
            values: (_, ticks) => axis(format, ticks),
          },
        ],
        series: [
          {},
          ...groups.map((i) => ({
            stroke: strokeOf(i),
            width: 1.5 * unit(),
            paths: path,
            points: { show: false },
          })),
          ...compared().map((_, i) => ({
            stroke: () => faded(colour(seriesToken(data.groups[i].slot ?? i)), focus != null && focus !== i ? 0.12 : 0.55),
            width: 1.1 * unit(),
            dash: [4, 3].map((length) => length * unit() * devicePixelRatio),
            paths: path,
            points: { show: false },
          })),
        ],
        hooks: {
          drawAxes: [drawUnder],
          draw: [drawOver],
          setCursor: [(u) => hover(u.cursor.left >= 0 ? u.posToVal(u.cursor.left, 'x') * 1000 : null)],
        },
      },
      columns(),
      place,
    );
    plot.over.append(column, tooltip);
    const timeAt = (x) => plot.posToVal(x, 'x') * 1000;
    hand = gestures(plot.over, {
      onSelect: (left, right) => onZoom(timeAt(left), timeAt(right)),
      onReset: () => onZoom(null),
      onPick(x, y) {
        const start = windowAt(timeAt(x));
        if (start != null && plot.over.isConnected) onPick?.(start, nearest(start, plot.posToVal(y, 'y')));
      },
    });
  }

  const allStarts = () => [...data.starts, ...data.open];
  /** Calendar windows differ in length. */
  const endOf = (start) => data.periods?.get(start)?.[1] ?? start + data.step;
  function windowAt(t) {
    const starts = allStarts();
    let i = starts.length - 1;
    while (i >= 0 && starts[i] > t) i--;
    return i >= 0 && t < endOf(starts[i]) ? starts[i] : null;
  }
  function nearest(start, value) {
    const i = allStarts().indexOf(start);
    const inside = data.groups.findIndex((g) => (g.bases?.[i] - value) * (g.values[i] - value) < 0);
    if (inside >= 0) return inside;
    const at = data.groups.map((g) => Math.abs(([...g.values, ...g.open][i] ?? Infinity) - value));
    return at.indexOf(Math.min(...at));
  }

  function hover(t) {
    const start = t == null || smooth ? null : windowAt(t);
    column.hidden = start == null;
    if (start != null) {
      const left = plot.valToPos(start / 1000, 'x');
      column.style.left = `${left}px`;
      column.style.width = `${Math.max(1, plot.valToPos(endOf(start) / 1000, 'x') - left)}px`;
    }
    onHover(smooth ? t : start, t);
    tooltip.hidden = start == null || !tip || !plot.over.matches(':hover');
    if (tooltip.hidden) return;
    const { left, top } = plot.cursor;
    tooltip.replaceChildren(...tip(start, nearest(start, plot.posToVal(top, 'y'))));
    // It stands on the side of the cursor that has more room.
    const { clientWidth, clientHeight } = plot.over;
    tooltip.style.left = `${left > clientWidth / 2 ? left - tooltip.offsetWidth - rem() : left + rem()}px`;
    tooltip.style.top = `${Math.max(0, Math.min(top, clientHeight - tooltip.offsetHeight))}px`;
  }

  /** What is beyond its limit is drawn stronger, also for those who do not see its colour. */
  function stress() {
    const limit = data.threshold;
    data.groups.forEach((group, i) => {
      const value = group.values.at(-1);
      const over = limit && !group.isUnjudged && (limit.op === '>' ? value > limit.value : value < limit.value);
      // The outlines of narrow steps would cover their areas.
      plot.series[i + 1].width = stack && narrow(plot) ? 0 : (over ? 2.8 : 1.5) * unit();
    });
  }

  /** Closed windows only, and the end of the last one: a step needs it. */
  function columns() {
    const { starts, groups } = data;
    const lines = [...groups.map((g) => g.values), ...compared().map((g) => g.previous)];
    if (smooth || !starts.length) return [starts.map((t) => t / 1000), ...lines];
    return [[...starts, endOf(starts.at(-1))].map((t) => t / 1000), ...lines.map((line) => [...line, line.at(-1)])];
  }

  function yRange(min, max) {
    // Over a long range, all results of a new job may be in the open step.
    const open = data.groups.flatMap((g) => g.open).filter((value) => value != null);
    if (min == null && !open.length) return [0, 1];
    if (min == null) [min, max] = [Math.min(...open), Math.max(...open)];
    const limit = data.threshold?.value;
    if (!zero) {
      const marks = [limit, data.band?.lower, data.band?.upper].flat().filter((it) => it != null);
      [min, max] = [Math.min(min, ...marks), Math.max(max, ...marks)];
      // Values that differ only by rounding errors are a flat line.
      const isFlat = max - min <= Math.abs(max) * 1e-12;
      const margin = isFlat ? Math.abs(max) / 100 || 1 : (max - min) * 0.15;
      return [min - margin, max + margin];
    }
    if (limit != null) [min, max] = [Math.min(min, limit), Math.max(max, limit * 1.15)];
    if (data.band) max = Math.max(max, ...data.band.upper);
    // By default an axis has the zero, or small changes would look large.
    return [Math.min(0, min * 1.06), Math.max(0, max * 1.06) || (min < 0 ? 0 : 1)];
  }

  const px = (u, t) => Math.round(u.valToPos(t / 1000, 'x', true));
  const py = (u, v) => u.valToPos(v, 'y', true);

  /** Under the lines: what is still open or incomplete, what is usual, when the alert fired. */
  function drawUnder(u) {
    const { ctx, bbox } = u;
    ctx.save();
    ctx.beginPath();
    ctx.rect(bbox.left, bbox.top, bbox.width, bbox.height);
    ctx.clip();
    const last = data.starts.at(-1) ?? null;
    if (last != null && !smooth && endOf(last) < range[1] * 1000) {
      const from = px(u, endOf(last));
      ctx.fillStyle = colour('open');
      ctx.fillRect(from, bbox.top, bbox.left + bbox.width - from, bbox.height);
      ctx.fillStyle = colour('quiet');
      if (bbox.left + bbox.width - from > rem() * 2.6 * devicePixelRatio)
        label(u, 'open', from + 4 * devicePixelRatio, bbox.top + bbox.height - 6 * devicePixelRatio, false);
    }
    const losses = (data.incomplete ?? []).filter(isMajor);
    const lossHeight = losses.length > SHADED_LOSSES_MAX ? 6 * unit() * devicePixelRatio : bbox.height;
    for (const { cause, from, to } of losses) {
      ctx.fillStyle = faded(colour('quiet'), cause === 'indirect' ? 0.06 : 0.2);
      ctx.fillRect(px(u, from), bbox.top, Math.max(2, px(u, to) - px(u, from)), lossHeight);
    }
    if (stack) drawAreas(u);
    const band = data.band;
    if (band) {
      ctx.fillStyle = faded(colour(seriesToken(data.groups[band.group].slot ?? band.group)), 0.13);
      allStarts().forEach((t, i) => {
        const x = px(u, t);
        ctx.fillRect(
          x,
          py(u, band.upper[i]),
          px(u, endOf(t)) - x,
          py(u, band.lower[i]) - py(u, band.upper[i]),
        );
      });
    }
    ctx.restore();
  }

  /** @param {uPlot} u */
  function drawAreas(u) {
    data.groups.forEach(({ values, bases }, i) => {
      u.ctx.fillStyle = faded(strokeOf(i)(), focus != null && focus !== i ? 0.08 : narrow(u) ? 0.8 : 0.35);
      data.starts.forEach((start, n) => {
        if (values[n] == null) return;
        const [x, y] = [px(u, start), py(u, values[n])];
        u.ctx.fillRect(x, y, px(u, endOf(start)) - x, py(u, bases[n]) - y);
      });
    });
  }

  /**
   * A value without neighbours, such as a visitor's only session, is part of no line. It gets a dot.
   * @param {uPlot} u
   */
  function drawLone(u) {
    const { ctx } = u;
    const starts = allStarts();
    data.groups.forEach(({ values, open }, i) => {
      ctx.fillStyle = strokeOf(i)();
      const shown = values.some((value) => value != null) ? values : [...values, ...open];
      shown.forEach((value, n) => {
        if (value == null || shown[n - 1] != null || shown[n + 1] != null) return;
        const radius = 3 * devicePixelRatio * unit();
        // The middle of an open step may be in the future.
        const isCurrent = starts[n] < range[1] * 1000;
        const x = Math.min(px(u, starts[n] + data.step / 2), isCurrent ? u.bbox.left + u.bbox.width - radius : Infinity);
        ctx.beginPath();
        ctx.arc(x, py(u, value), radius, 0, 2 * Math.PI);
        ctx.fill();
      });
    });
  }

  /** Over the lines: open windows, dotted; the threshold with its rule's name; along the foot, when it fired. */
  function drawOver(u) {
    const { ctx, bbox } = u;
    const ratio = devicePixelRatio * unit();
    ctx.save();
    ctx.beginPath();
    ctx.rect(bbox.left, bbox.top, bbox.width, bbox.height);
    ctx.clip();
    ctx.lineWidth = 1.5 * ratio;
    ctx.setLineDash([2 * ratio, 2.5 * ratio]);
    data.groups.forEach((group, i) => {
      ctx.strokeStyle = strokeOf(i)();
      ctx.beginPath();
      data.open.forEach((start, n) => {
        if (group.open[n] == null) return;
        const y = py(u, group.open[n]);
        ctx.moveTo(px(u, start) + 1, y);
        ctx.lineTo(Math.min(px(u, endOf(start)), bbox.left + bbox.width), y);
      });
      ctx.stroke();
    });
    ctx.setLineDash([]);
    if (!smooth) drawLone(u);
    const alarm = colour('alarm');
    if (data.firing) {
      ctx.fillStyle = alarm;
      for (const span of data.firing)
        ctx.fillRect(
          px(u, span.from),
          bbox.top + bbox.height - 4 * ratio,
          Math.max(2, px(u, span.to) - px(u, span.from)),
          4 * ratio,
        );
    }
    if (data.threshold) {
      const y = Math.round(py(u, data.threshold.value)) + 0.5;
      ctx.strokeStyle = ctx.fillStyle = alarm;
      ctx.lineWidth = ratio;
      ctx.beginPath();
      ctx.moveTo(bbox.left, y);
      ctx.lineTo(bbox.left + bbox.width, y);
      ctx.stroke();
      label(
        u,
        `${data.threshold.alert} ${data.threshold.op === '>' ? 'above' : 'below'} ${unrounded(format, data.threshold.value)}`,
        bbox.left + 5 * ratio,
        y - 5 * ratio,
      );
    }
    if (data.learning) {
      ctx.fillStyle = colour('quiet');
      label(
        u,
        `${data.learning.alert} learns its baseline, ${duration(data.learning.left)} left`,
        bbox.left + 5 * ratio,
        bbox.top + bbox.height - 6 * ratio,
      );
    }
    if (data.band) {
      const last = data.firing.filter((span) => span.from < range[1] * 1000).at(-1);
      if (last)
        label(
          u,
          data.band.alert,
          Math.max(bbox.left + 5 * ratio, px(u, last.from)),
          bbox.top + bbox.height - 9 * ratio,
        );
      ctx.fillStyle = colour('quiet');
      label(
        u,
        `baseline of ${data.groups[data.band.group].name}`,
        bbox.left + 5 * ratio,
        py(u, data.band.upper[0]) + 13 * ratio,
        false,
      );
    }
    ctx.restore();
  }

  /** Text on the chart, with a rim of the ground's colour so that lines do not run through it. */
  function label({ ctx, bbox }, words, x, y, rim = true) {
    ctx.font = font(Math.round(rem() * 0.8) * devicePixelRatio);
    x = Math.min(x, bbox.left + bbox.width - ctx.measureText(words).width - 4 * devicePixelRatio);
    ctx.textAlign = 'left';
    ctx.textBaseline = 'alphabetic';
    ctx.lineWidth = 4 * devicePixelRatio * unit();
    ctx.lineJoin = 'round';
    ctx.strokeStyle = colour('ground');
    if (rim) ctx.strokeText(words, x, y);
    ctx.fillText(words, x, y);
  }

  const size = new ResizeObserver(
    () => plot && place.clientWidth && plot.setSize({ width: place.clientWidth, height: place.clientHeight }),
  );
  size.observe(place);

  const chart = {
    draw(next, from, to) {
      if (hand?.isHeld()) return; // time does not run away under a hand that selects
      data = stack ? { ...next, groups: stacked(next.groups) } : next;
      // A rule tests each group, so its marks would mislead beside their sum.
      if (stack && data.groups.length > 1) data.threshold = data.band = null;
      range = [from / 1000, to / 1000];
      const now = `${data.groups.map((g) => g.name)}|${format}|${rem()}`;
      if (!plot || now !== shape) ((shape = now), build());
      stress();
      plot.setData(columns());
    },
    focus(i) {
      focus = i;
      plot?.redraw(false);
    },
    /** For the keyboard: moves the crosshair by windows. */
    step(by) {
      const starts = allStarts();
      const at =
        plot.cursor.left >= 0
          ? starts.indexOf(windowAt(plot.posToVal(plot.cursor.left, 'x') * 1000))
          : starts.length - 1;
      const start = starts[Math.max(0, Math.min(starts.length - 1, at + by))];
      plot.setCursor({ left: plot.valToPos((start + data.step / 2) / 1000, 'x'), top: 10 }, true, true);
      return start;
    },
    redraw: () => plot?.redraw(false),
    destroy() {
      size.disconnect();
      charts.delete(chart);
      plot?.destroy();
    },
  };
  charts.add(chart);
  return chart;
}
