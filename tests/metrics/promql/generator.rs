//! Random queries whose answers are the same in Prometheus 2 and 3, up to rounding.
//!
//! A query grows from a template, in which `$name` stands for a random template of that name.
//! Comparisons, `floor` and the like would amplify rounding errors, so they only get `$exact`
//! values: multiples of a small power of two.

use streamgauge_tests::random::Random;

use super::series::{MINUTES, START};

/// The depth from which only the first alternative is taken, which ends the recursion.
const DEPTH_MAX: u32 = 4;

/// Alternatives are separated by `;`.
const GRAMMAR: &[(&str, &str)] = &[
    ("query", "$any; $any; $any; $any; $exact; $exact; $scalar"),
    ("instant", "$metric$range$shift; ($exact)$subquery$shift"),
    (
        "ordered",
        "$sort($distinct); $sort($distinct) * 2; $topk(3, $distinct)",
    ),
    (
        "any",
        "$exact; $exact; $smooth($exact); $partial(abs($exact) + 1); \
         $inverse(clamp($exact, -8, 8) / 16); $exact / $exact; $exact / $scalar; \
         ($exact) ^ 2; 2 ^ clamp_max($exact, 9) ^ 1; ($exact atan2 3) + 0; \
         $statistic $grouping ($exact); quantile $grouping ($share, $exact); \
         $linear $grouping ($any); ($any $sign $any); ($any $set $matching $any); \
         $trend($samples); $trend($samples); quantile_over_time($share, $samples); \
         predict_linear($unpinned, $number * 60); holt_winters($samples, 0.3, 0.6); \
         $rate($counter$odd_range$shift); $rate($counter$odd_range$shift); \
         delta($metric$odd_range$shift); delta(($exact)[301001ms:45s]$shift); \
         $linear_over_time(($any)$subquery$shift); \
         histogram_quantile($share, $buckets); histogram_quantile($share, $buckets)",
    ),
    (
        "exact",
        "$selector; $selector; $selector; -$nameless; ($exact $sign $scalar); \
         ($scalar $sign $exact); ($selector * $selector); ($exact % 3); \
         ($exact $sign $matching $exact); ($exact $compare $exact); \
         ($exact > bool $matching $exact); ($selector $compare on (shop, country) $selector); \
         ($exact $compare $number); ($scalar $compare $exact); \
         ($exact $set $matching $exact); ($exact $set $matching $exact); \
         ($nameless or $matching $nameless); ($nameless or $nameless unless $exact > 1); \
         ($exact $join on (shop) group_left () sum by (shop) ($exact)); \
         (max by (shop) ($exact) $join ignoring (country) group_right () $exact); \
         ($exact $join on (shop) group_left (team) owner_v); \
         $reduce $grouping ($exact); $reduce($exact) $grouping; $reduce $grouping ($several); \
         $topk $grouping ($number, $distinct); count_values $grouping ('n', $exact + 0); \
         $step($exact); round($exact, 0.5); clamp($exact, $number, $scalar); \
         clamp_min($exact, $scalar); clamp_max($exact, $number); \
         $count($samples); $count($samples); $count($samples); \
         absent($selector); absent($exact); absent_over_time($samples); vector($scalar); \
         $calendar(); $calendar(vector(time() + $number * 86400 * 50)); \
         (timestamp($metric) - time()); (timestamp($nameless) % 64); \
         label_replace($exact, '$label', '${2}-${1}', '$label', '(.)(.*[rhE])'); \
         label_join($exact, '$label', '_', 'shop', '$label')",
    ),
    ("nameless", "($selector + 0); ($exact + 0)"),
    (
        "scalar",
        "$number; $number; (time() % 7); scalar(count($exact) or vector(0)); \
         ($scalar $sign $scalar); ($scalar > bool $scalar); (2 + 3 * -2 ^ 2)",
    ),
    (
        "samples",
        "$metric$range$shift; $metric$range$shift; ($nameless)$subquery$shift",
    ),
    // Prometheus 2 moves the range of `predict_linear` in spite of `@`.
    (
        "unpinned",
        "$metric$range; $metric$range offset 150s; ($nameless)$subquery",
    ),
    (
        "distinct",
        "gauge_v$shift; counter_v$filter; max_over_time(gauge_v$range)",
    ),
    (
        "buckets",
        "bucket_v; sum by (le) (rate(bucket_v$odd_range)); increase(bucket_v$odd_range$shift); \
         bucket_v{le!='0.5'}; bucket_v{le!='+Inf'}",
    ),
    ("selector", "$metric$shift"),
    ("metric", "gauge_v$filter; gauge_v$filter; $counter"),
    ("counter", "counter_v$filter"),
    (
        "several",
        "{__name__=~'(gauge|owner)_v'}; {shop='amber'}$shift",
    ),
    (
        "filter",
        " ; ; ; ; {shop='amber'}; {country!='DE'}; {shop=~'a.*|c.*'}; \
         {shop!~'b.+', country=~'DE|'}",
    ),
    (
        "shift",
        " ; ; ; ; ; offset 1m; offset 150s; offset -2m; @ $time; @ end(); @ start() offset 3m",
    ),
    // `<n>` is a range of n seconds that is open at its start.
    ("range", "[<300>]; [<60>]; [<120>]; [<200>]; [<900>]"),
    ("subquery", "[<300>:1m]; [<240>:]; [<200>:45s]; [<600>:3m]"),
    // No sample lies at the start of these, which matters where the length is part of the result.
    ("odd_range", "[300001ms]; [150001ms]; [900001ms]"),
    ("number", "2; 0; 1; 3; 0.5; -1; 5"),
    ("share", "0.5; 0.9; 0.25; 0.05; 1; 1.5; -1"),
    ("label", "shop; country; other"),
    (
        "grouping",
        " ; by (shop); by (country, shop); without (shop); without (); by (other)",
    ),
    (
        "matching",
        " ; ; ; on (shop, country); ignoring (other); on (shop); ignoring (shop); on ()",
    ),
    ("sign", "+; -"),
    ("compare", ">; <; >=; <=; ==; !=; > bool; <= bool; == bool"),
    ("join", "+; -; >; <= bool"),
    ("set", "and; unless"),
    ("sort", "sort; sort_desc"),
    ("topk", "topk; bottomk"),
    ("reduce", "sum; min; max; count; group"),
    ("linear", "sum; avg; min; max"),
    ("statistic", "avg; stddev; stdvar"),
    ("step", "abs; ceil; floor; round; sgn"),
    ("smooth", "atan; tanh; asinh; deg; rad; sin; cos; sqrt"),
    ("partial", "ln; log2; log10; acosh"),
    ("inverse", "asin; acos; atanh; exp; sinh; cosh; tan"),
    (
        "calendar",
        "year; month; day_of_month; day_of_year; day_of_week; days_in_month; hour; minute",
    ),
    (
        "count",
        "sum_over_time; min_over_time; max_over_time; count_over_time; last_over_time; \
         present_over_time; changes; resets; idelta",
    ),
    (
        "trend",
        "avg_over_time; stddev_over_time; stdvar_over_time; deriv; irate",
    ),
    (
        "linear_over_time",
        "sum_over_time; min_over_time; max_over_time",
    ),
    ("rate", "rate; increase"),
];

pub struct Query {
    pub text: String,
    /// True if it can only be an instant query.
    pub is_instant: bool,
    pub is_ordered: bool,
}

pub struct Generator {
    random: Random,
}

impl Generator {
    pub fn new(random: Random) -> Generator {
        Generator { random }
    }

    pub fn query(&mut self) -> Query {
        let name = match self.random.below(20) {
            0 => "instant",
            1 => "ordered",
            _ => "query",
        };
        Query {
            text: self.expand(name, 0),
            is_instant: name != "query",
            is_ordered: name == "ordered",
        }
    }

    fn expand(&mut self, name: &str, depth: u32) -> String {
        if name == "time" {
            return (START + self.random.below(MINUTES * 4) * 15).to_string();
        }
        let rule = GRAMMAR.iter().find(|(other, _)| *other == name);
        let (_, alternatives) = rule.unwrap_or_else(|| panic!("no template {name}"));
        let alternatives = Vec::from_iter(alternatives.split(';').map(str::trim));
        let is_recursive = ["any", "exact", "scalar", "samples", "nameless"].contains(&name);
        let template = match is_recursive && depth >= DEPTH_MAX {
            true => alternatives[0],
            false => self.random.one_of(&alternatives),
        };
        let mut parts = template.split('$');
        let mut text = String::from(if name == "shift" { " " } else { "" });
        text.extend(parts.next());
        for part in parts {
            let end = part.find(|letter: char| !letter.is_ascii_lowercase() && letter != '_');
            let (inner, rest) = part.split_at(end.unwrap_or(part.len()));
            text += &match inner {
                // A reference to a group, in `label_replace`.
                "" => "$".to_owned(),
                _ => self.expand(inner, depth + 1),
            };
            text += rest;
        }
        text
    }
}

pub fn for_streamgauge(query: &str) -> String {
    with_ranges(query, |seconds| format!("{seconds}s"))
}

/// The ranges of Prometheus 2 include their start, so they get a millisecond less.
pub fn for_prometheus(query: &str) -> String {
    with_ranges(query, |seconds| format!("{}ms", seconds * 1_000 - 1))
}

fn with_ranges(query: &str, duration: fn(u64) -> String) -> String {
    let mut parts = query.split("[<");
    let mut text = String::from_iter(parts.next());
    for part in parts {
        let (seconds, rest) = part.split_once('>').expect("the end of a range");
        text += &format!("[{}{rest}", duration(seconds.parse().expect("seconds")));
    }
    text
}
