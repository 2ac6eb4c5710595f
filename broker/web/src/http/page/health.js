// Jobs that run and yet see nothing: those that are blind, and those with warnings.

import { h, withHelp } from './dom.js';
import { api } from './live.js';

/**
 * A job as `/api/jobs` lists it.
 * @typedef {object} JobSummary
 * @property {string} topic
 * @property {string} state
 * @property {{ health: string, details: string[], help?: string }} verdict
 * @property {?number} [behind_ms]
 * @property {boolean} [is_behind] True if the job's declaration does not explain `behind_ms`.
 * @property {?{ text: string }} [blindness] Set while most recent records are unreadable or late.
 * @property {{ kind: string, summary: string }[]} [warnings] The most serious first.
 */

/** The broker lists jobs in trouble first, so this has them unless there are very many. */
export const TROUBLED_JOBS = api(['jobs'], { limit: 30 });

/** A filter that finds nothing is often just what its author hopes for. */
const MILD = ['all_left_out_by_where', 'all_left_out_by_having'];

/**
 * The warning of a job that matters beyond its own page.
 * @param {JobSummary} job
 * @returns {string | undefined}
 */
export const warningOf = (job) => job.warnings?.find(({ kind }) => !MILD.includes(kind))?.summary;

/**
 * A word or two for a list or the corner of a chart; empty if all is well.
 * @param {JobSummary | undefined} job
 * @returns {string}
 */
export function markOf(job) {
  if (job?.blindness) return 'failing';
  if (!job?.warnings?.length) return '';
  return warningOf(job) ? 'warning' : 'all filtered';
}

/**
 * @param {JobSummary} job
 * @returns {boolean}
 */
export const isTroubled = (job) => job.verdict.health !== 'healthy';

/**
 * A message of the broker, with what stands in backticks as code, and its remedy on a new line.
 * @param {string} message
 * @returns {(string | Node)[]}
 */
export const withCode = (message) =>
  withHelp(message).flatMap((part) =>
    typeof part === 'string' ? part.split('`').map((piece, i) => (i % 2 ? h('code', {}, piece) : piece)) : [part],
  );
