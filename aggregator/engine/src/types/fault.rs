//! The causes of unreadable records for which there is advice.
//!
//! A reason is a text, in dead letters, between brokers and in the public API. This table is the
//! one place that relates those texts to their causes, in both directions.

macro_rules! faults {
    ($($name:ident => $text:literal,)*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum Fault {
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
    // Evaluation composes these. The tests of `remedy` provoke each.
    NotANumber => "needs a number, got a string",
    TextWithNumber => "cannot compare a string with a number",
    NotABoolean => "needs a boolean",
    NotAString => "needs a string",
    NotATime => "needs a time: ",
    ThroughArray => "the path leads through an array",
    ThroughObject => "the path leads through an object",
    IsArray => "is an array, not a single value",
    IsObject => "is an object, not a single value",
    OrderNotByTime => "takes only a time here",
}

impl Fault {
    /// A reason begins with the names of what has failed, so the cause that ends last is its own.
    pub fn of(reason: &str) -> Option<Fault> {
        // This one is followed by the reason why its column is no time.
        if reason.contains(Fault::OrderNotByTime.text()) {
            return Some(Fault::OrderNotByTime);
        }
        let end = |fault: &Fault| Some((reason.rfind(fault.text())? + fault.text().len(), *fault));
        let last = Fault::ALL
            .iter()
            .filter_map(end)
            .max_by_key(|(end, _)| *end);
        last.map(|(_, fault)| fault)
    }
}
