"""The functions, operators and aggregates of other dialects, the current time and time zones."""

from . import GROUPS, Query, where

# `u` spreads the orders over the years 2023 to 2025, and `v` over two nights on which the clocks
# of Europe and of North America change.
TIMES = """(SELECT id, amount, items,
    t + (id * 61 % 20000) * INTERVAL '1' HOUR AS u,
    t - INTERVAL '412' HOUR + (id % 2 * 168 + id % 40) * INTERVAL '1' HOUR AS v FROM orders)"""
UNITS = ["second", "minute", "hour", "day", "week", "month", "quarter", "year"]
FIELDS = ["year", "month", "day", "hour", "minute", "dow", "isodow", "doy", "week", "millisecond"]
ZONES = ["Europe/Berlin", "America/New_York", "Asia/Kolkata", "Australia/Sydney"]
INTERVALS = [
    "INTERVAL '90 minutes'",
    "INTERVAL 36 HOUR",
    "'2h'::interval",
    "INTERVAL '1 day 2 hours'",
    "INTERVAL '1 month 3 days'",
    "INTERVAL '1 week'",
]
# Each is one spelling for both engines, or ours and DuckDB's.
SCALARS = [
    "split_part(shop || '/x/' || id, '/', items + 1)",
    "split_part(shop || '/x', '/', -2)",
    "strpos(shop, 'e')",
    "strlen(shop)",
    "shop ILIKE 'ZO%'",
    "starts_with(shop, 'b')",
    "id // 7",
    "id::float8 / 8",
    "items = ANY([1, 3])",
    r"regexp_replace(shop, '(.)(e)', '\2\1', 'g')",
    r"regexp_replace(shop, 'E|A', '_', 'i')",
    ("shop ~ 'e.'", "regexp_matches(shop, 'e.')"),
    ("customer ->> 'country'", "customer.country"),
    ("(tags ->> 1)::int4", "tags[2]"),
    ("tags -> 0", "tags[1]"),
    ("width_bucket(id, 100, 300, 8)", "least(greatest(floor((id - 100) / 25) + 1, 0), 9)"),
]
AGGREGATES = [
    "percentile_cont(0.9) WITHIN GROUP (ORDER BY amount)",
    "percentile_cont(0.25) WITHIN GROUP (ORDER BY amount DESC)",
    "percentile_disc(0.75) WITHIN GROUP (ORDER BY amount)",
    "percentile_disc(0.25) WITHIN GROUP (ORDER BY items DESC)",
    "quantile_cont(amount, [0.1, 0.5])[2]",
    "quantile(id, 0.5)",
    "median(amount)",
    "bool_or(paid)",
    "bool_and(amount > 0)",
    "bit_or(items)",
    "bit_xor(id)",
    "arg_max(shop, ms)",
    "arg_min(amount, id) FILTER (WHERE paid)",
    "string_agg(shop, '|' ORDER BY ms DESC)",
    "string_agg(shop, '' ORDER BY items NULLS LAST, id DESC)",
    "string_agg(DISTINCT shop, ',' ORDER BY shop)",
    "array_agg(id ORDER BY t)",
    ("countIf(amount > 50)", "count(*) FILTER (WHERE amount > 50)"),
    ("sumIf(amount, paid)", "sum(amount) FILTER (WHERE paid)"),
    ("uniqExact(items)", "count(DISTINCT items)"),
    ("quantile(0.3)(amount)", "quantile_cont(amount, 0.3)"),
]
STATISTICS = ["corr", "covar_pop", "covar_samp", "regr_count", "regr_slope", "regr_intercept"]
STATISTICS += ["regr_r2", "regr_avgx", "regr_avgy", "regr_sxx", "regr_syy", "regr_sxy"]


def query(template, columns, **options):
    """`template` has `{}` in the place of the columns."""
    pairs = [(it, it) if isinstance(it, str) else it for it in columns]
    lists = [", ".join(side) for side in zip(*pairs, strict=True)]
    return Query(*(template.replace("{}", it) for it in lists), **options)


def scalars(rng):
    return query(f"SELECT id, {{}} FROM orders{where(rng)}", rng.sample(SCALARS, 5))


def aggregates(rng):
    key = rng.choice(GROUPS)
    template = f"SELECT {key}, {{}} FROM orders{where(rng)} GROUP BY 1"
    return query(template, rng.sample(AGGREGATES, 5))


def statistics(rng):
    columns = [f"{name}(amount, {rng.choice(['id', 'items'])})" for name in STATISTICS]
    return query("SELECT id % 3, {} FROM orders GROUP BY 1", rng.sample(columns, 4))


def time_columns(rng, time):
    unit, interval = rng.choice(UNITS), rng.choice(INTERVALS)
    truncated = f"date_trunc('{unit}', {time})"
    return [
        truncated,
        f"date_part('{rng.choice(FIELDS)}', {time})",
        f"{time} {rng.choice('+-')} {interval}",
        f"epoch({truncated})",
        f"CAST({time} AS DATE)",
        f"strftime({time}, '%d %b %Y, %H:%M')",
    ]


def times(rng):
    width = rng.choice(["7 minutes", "6 hours", "3 days", "2 weeks", "5 months"])
    unit = rng.choice([it for it in UNITS if it != "week"])
    columns = [
        *time_columns(rng, "u"),
        f"time_bucket(INTERVAL '{width}', u)",
        f"date_diff('{unit}', v, u)",
        "extract(EPOCH FROM u - v)",
        "u - v > INTERVAL '100 days'",
        ("toStartOfFiveMinutes(u)", "time_bucket(INTERVAL '5 minutes', u)"),
    ]
    return query(f"SELECT id, {{}} FROM {TIMES} AS times", rng.sample(columns, 6))


def zones(rng):
    """DuckDB computes on the local clock, whose results are compared as texts."""
    zone, time = rng.choice(ZONES), rng.choice("uv")
    local = f"({time} AT TIME ZONE 'UTC' AT TIME ZONE '{zone}')"
    unit, field = rng.choice(UNITS), rng.choice(FIELDS)
    day = f"(date_trunc('day', {local})::TIMESTAMP AT TIME ZONE '{zone}' AT TIME ZONE 'UTC')"
    if rng.random() < 0.5:
        ours = f"({time} AT TIME ZONE '{zone}')"
        options, midnight = (), f"date_trunc('day', {ours}) AT TIME ZONE '{zone}'"
    else:
        ours, options, midnight = time, ("--time-zone", zone), f"date_trunc('day', {time})"
    forms = [
        f"strftime(date_trunc('{unit}', @), '%Y-%m-%d %H:%M')",
        f"date_part('{field}', @)",
        "CAST(@ AS DATE)",
        "@ >= TIMESTAMP '2023-10-29 12:00:00'",
    ]
    columns = [(form.replace("@", ours), form.replace("@", local)) for form in forms]
    columns.append((f"epoch({midnight})", f"epoch({day})"))
    return query(f"SELECT id, {{}} FROM {TIMES} AS times", columns, options=options)


def recent(rng):
    """No order lies near a bound, so the clocks of both engines agree."""
    start = rng.choice(["now() - INTERVAL '1 hour'", "CURRENT_TIMESTAMP - INTERVAL 90 YEAR"])
    condition = rng.choice([f"t > {start}", f"t BETWEEN {start} AND now()", "t < CURRENT_DATE - 7"])
    return Query(f"SELECT shop, count(*) FROM orders WHERE {condition} GROUP BY 1")


GENERATORS = [scalars, aggregates, aggregates, statistics, times, zones, zones, recent]
