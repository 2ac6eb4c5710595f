//! The known causes of unreadable records, for which hints exist.
//!
//! A reason is a text that is stored in dead letters and in offset counts. This table is the only
//! mapping between those texts and their causes, in both directions.

macro_rules! faults {
    ($($name:ident => $text:literal,)*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Fault {
            $($name,)*
        }

        impl Fault {
            pub const ALL: &[Fault] = &[$(Fault::$name,)*];

            pub const fn text(self) -> &'static str {
                match self {
                    $(Fault::$name => $text,)*
                }
            }
        }
    };
}

faults! {
    NoValue => "the record has no value",
    Oversized => "the record is too large for streamgauge.working.memory.max.bytes",
    NotJson => "the value is not JSON",
    NotUtf8 => "the value is not UTF-8",
    NotAnObject => "the value is JSON, but not an object",
    HasSchemaId => "the value is not JSON, and seems to begin with a schema id",
    NoSchemaId => "the value does not begin with a schema id",
    UnknownSchema => "the registry has no schema with the value's id",
    NotOfSchema => "the value does not fit its schema",
    InvalidSchema => "the value's schema cannot be parsed",
    IsJson => "the value has the format json",
    IsJsonSchema => "the value has the format json_schema",
    IsAvro => "the value has the format avro",
    IsProtobuf => "the value has the format protobuf",
    NotOtlp => "the value is a damaged OTLP message, or has an invalid item",
    SeveralLines => "the value has several lines",
    CsvDelimiter => "CSV: the line has another delimiter than the declared one",
    CsvHeaderOrder => "CSV: the header line has the columns in another order",
    CsvTooFew => "CSV: the line has too few columns",
    CsvTooMany => "CSV: the line has too many columns",
    CsvCell => "CSV: a cell of the column",
    NoMatch => "regex: the line does not match the pattern",
    RegexGroup => "regex: a value of the group",
    NoDebeziumEvent => "the value is no Debezium event: 'op' is none of c, r, u and d",
    NoMaxwellEvent => "the value is no Maxwell event: it needs 'data', and the 'type' \
     insert, update or delete",
    NoCanalEvent => "the value is no Canal event: it needs a list 'data', and the 'type' \
     INSERT, UPDATE or DELETE",
    NoUpsertKey => "the record has no key, which a table of upserts needs",
    NoTableKey => "the record of a table has no key",
    TooManyRows => "the record gives more than 131,072 rows, or more than 64 MiB",
    TooManyMatches => "pattern: a key has more partial matches than max_partial_matches",
    ResultTooLarge => "the result is larger than max.message.bytes of the derived topic; \
     raise that config",
    TimeMissing => "time: the field is missing or null",
    TimeType => "time: the field is neither text nor a number",
    NoTimestamp => "time: the record has no timestamp",
    TimeUnit => "time: outside the years 1980 to 2199; is time.unit right?",
    NoEpoch => "time: the number is no epoch time of the years 1980 to 2199",
    NotIso => "time: the text is not an ISO-8601 date and time",
    TimeFormat => "time: the text does not fit time.format",
    DateOrder => "time: the order of day, month and year is ambiguous; set time.format",
    NoYear => "time: the text has no year; set time.format",
    TimeZone => "time: the zone's abbreviation is ambiguous or unknown; set time.time_zone",
    TimeAhead => "time: further ahead of the broker's clock than time.max_ahead",
    TimeRange => "event time out of range",
    DivisionByZero => "division by zero",
    JsonText => "a text that holds JSON",
    DigitsWithComma => "a string of digits with a comma",
    DigitsWithUnit => "a string of digits with a unit",
    YearRange => "the time is outside the years -9999 to 9999",
    NoHistogram => "needs a histogram, with bucket_counts or a scale",
    // Expression evaluation composes the texts below itself. The tests of `remedy` trigger each
    // one.
    NotANumber => "needs a number, got a string",
    TextWithNumber => "cannot compare a string with a number",
    NotABoolean => "needs a boolean",
    NotAString => "needs a string",
    NotATime => "needs a time: ISO-8601 text",
    ThroughArray => "the path leads through an array",
    ThroughObject => "the path leads through an object",
    IsArray => "is an array, not a single value",
    IsObject => "is an object, not a single value",
    OrderNotByTime => "takes only a time here",
}

/// The parsed reason why a record is unreadable. Its text has the form `part: name: cause`, with
/// any number of names.
#[derive(Clone, Copy, Debug)]
pub struct Reason<'r> {
    /// The clause or the aggregate that has failed.
    pub part: Option<&'r str>,
    pub fault: Option<Fault>,
    /// The reason's text without the advice that some causes end with.
    pub without_advice: &'r str,
}

impl<'r> Reason<'r> {
    pub fn parse(text: &'r str) -> Reason<'r> {
        use Fault::{DateOrder, NoYear, TimeUnit, TimeZone};
        let fault = fault_in(text);
        let has_advice = matches!(fault, Some(DateOrder | NoYear | TimeUnit | TimeZone));
        let cause = text.rsplit_once("; ").filter(|_| has_advice);
        Reason {
            part: text.split_once(": ").map(|(part, _)| part),
            fault,
            without_advice: cause.map_or(text, |(cause, _)| cause),
        }
    }

    pub fn is_of_event_time(self) -> bool {
        self.part == Some("time") || self.fault == Some(Fault::TimeRange)
    }
}

/// Finds the cause in a reason's text. A user's name never matches as a cause, since a colon or a
/// closing quote follows each name.
fn fault_in(text: &str) -> Option<Fault> {
    // This cause is followed by an explanation, in parentheses, of why the column is not a time.
    let order = format!("{} (", Fault::OrderNotByTime.text());
    if text.starts_with("ORDER BY ") && text.contains(&order) && text.ends_with(')') {
        return Some(Fault::OrderNotByTime);
    }
    let rest_after = |fault: Fault| {
        let (_, rest) = text.rsplit_once(fault.text())?;
        let rest = match fault {
            // These two causes are followed by a quoted column name, so skip past it.
            Fault::CsvCell | Fault::RegexGroup => rest.rsplit('\'').next()?,
            // `DecodeError` appends the parser's error and its byte position, so ignore those.
            Fault::NotJson
                if rest
                    .trim_end_matches(char::is_numeric)
                    .ends_with(" at byte ") =>
            {
                ""
            }
            _ => rest,
        };
        (!rest.contains([':', '\''])).then_some(rest.len())
    };
    let found = Fault::ALL
        .iter()
        .filter_map(|it| Some((rest_after(*it)?, *it)));
    found.min_by_key(|(rest, _)| *rest).map(|(_, fault)| fault)
}
