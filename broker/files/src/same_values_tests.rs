//! The same rows have the same values in a file of every format. The engine's test of this name
//! compares JSON with the formats of topics.
//!
//! The column `qty` begins in the middle of the rows.

use std::sync::Arc;

use jiff::{SignedDuration, Timestamp};
use parquet::data_type::{ByteArrayType, DataType, FloatType, Int32Type, Int64Type};
use parquet::file::writer::{SerializedFileWriter, SerializedRowGroupWriter};
use parquet::schema::parser::parse_message_type;
use proptest::prelude::*;
use serde_json::Value;

use crate::tests::read;

const NAMES: [&str; 7] = ["amount", "ratio", "price", "day", "at", "note", "qty"];
const SCHEMA: &str = "message order {
    optional int64 amount; optional float ratio; optional int64 price (DECIMAL(9, 2));
    optional int32 day (DATE); optional int64 at (TIMESTAMP(MICROS, true));
    optional binary note (STRING); optional int64 qty;
}";

#[derive(Clone, Debug)]
struct Order {
    amount: i64,
    ratio: f32,
    cents: i64,
    day: i32,
    micros: i64,
    note: String,
    qty: Option<i64>,
}

fn orders() -> impl Strategy<Value = Vec<Order>> {
    let ratio = prop_oneof![
        4 => (-9_999..9_999_i16).prop_map(|it: i16| f32::from(it) / 10.0),
        1 => Just(f32::NAN),
    ];
    let numbers = (-999..999_i64, ratio, -99_999..99_999_i64, 0..9_i64);
    let times = (
        -9_000..30_000,
        1_000_000_000_000_000..2_000_000_000_000_000_i64,
    );
    let rows = prop::collection::vec((numbers, times, "x[a-zé,\"]{1,6}"), 2..8);
    rows.prop_map(|rows| {
        let middle = rows.len() / 2;
        Vec::from_iter(rows.into_iter().enumerate().map(|(at, row)| {
            let ((amount, ratio, cents, qty), (day, micros), note) = row;
            Order {
                amount,
                // A column of nothing but NaN would be one of texts.
                ratio: if at == 0 { 37.7 } else { ratio },
                cents,
                day,
                micros,
                note,
                qty: (at >= middle).then_some(qty),
            }
        }))
    })
}

impl Order {
    /// In the order of [`NAMES`]. `quoted` writes a text.
    fn cells(&self, quoted: fn(&str) -> String) -> Vec<String> {
        let day = Timestamp::UNIX_EPOCH + SignedDuration::from_hours(24 * i64::from(self.day));
        let cells = [
            self.amount.to_string(),
            self.ratio.to_string(),
            format!("{:.2}", self.cents as f64 / 100.0),
            quoted(&day.strftime("%F").to_string()),
            quoted(
                &Timestamp::from_microsecond(self.micros)
                    .unwrap()
                    .to_string(),
            ),
            quoted(&self.note),
        ];
        cells
            .into_iter()
            .chain(self.qty.map(|it| it.to_string()))
            .collect()
    }
}

fn json(orders: &[Order]) -> String {
    String::from_iter(orders.iter().map(|order| {
        let cells = order.cells(|text| Value::from(text).to_string());
        let members = NAMES
            .iter()
            .zip(cells)
            .map(|(name, cell)| format!("\"{name}\":{cell}"));
        format!(
            "{{{}}}\n",
            Vec::from_iter(members).join(",").replace("NaN", "null")
        )
    }))
}

fn csv(orders: &[Order]) -> String {
    let rows = orders.iter().map(|order| {
        let mut cells = order.cells(|text| format!("\"{}\"", text.replace('"', "\"\"")));
        cells.resize(NAMES.len(), String::new());
        cells.join(",") + "\n"
    });
    NAMES.join(",") + "\n" + &String::from_iter(rows)
}

fn parquet(orders: &[Order]) -> Vec<u8> {
    fn column<T: DataType>(
        group: &mut SerializedRowGroupWriter<'_, Vec<u8>>,
        cells: impl Iterator<Item = Option<T::T>> + Clone,
    ) {
        let is_present = Vec::from_iter(cells.clone().map(|it| i16::from(it.is_some())));
        let (values, mut column) = (
            Vec::from_iter(cells.flatten()),
            group.next_column().unwrap().unwrap(),
        );
        column
            .typed::<T>()
            .write_batch(&values, Some(&is_present), None)
            .unwrap();
        column.close().unwrap();
    }
    let schema = Arc::new(parse_message_type(SCHEMA).unwrap());
    let mut file = SerializedFileWriter::new(Vec::new(), schema, Arc::default()).unwrap();
    let (mut group, all) = (file.next_row_group().unwrap(), orders.iter());
    column::<Int64Type>(&mut group, all.clone().map(|it| Some(it.amount)));
    column::<FloatType>(&mut group, all.clone().map(|it| Some(it.ratio)));
    column::<Int64Type>(&mut group, all.clone().map(|it| Some(it.cents)));
    column::<Int32Type>(&mut group, all.clone().map(|it| Some(it.day)));
    column::<Int64Type>(&mut group, all.clone().map(|it| Some(it.micros)));
    column::<ByteArrayType>(
        &mut group,
        all.clone().map(|it| Some(it.note.as_str().into())),
    );
    column::<Int64Type>(&mut group, all.map(|it| it.qty));
    group.close().unwrap();
    file.into_inner().unwrap()
}

/// Numbers and times, without their spellings.
fn values(file: &[u8]) -> Vec<[String; 7]> {
    let value = |it: &Value| match (it.as_f64(), it.as_str().map(str::parse::<Timestamp>)) {
        (Some(number), _) => (number + 0.0).to_string(),
        (_, Some(Ok(time))) => time.to_string(),
        _ => it.to_string(),
    };
    let records = read(file, "").unwrap().records;
    Vec::from_iter(
        records
            .iter()
            .map(|record| NAMES.map(|name| value(&record[name]))),
    )
}

proptest! {
    #![proptest_config(test_scale::cases(256))]

    #[test]
    fn the_same_rows_have_the_same_values_in_every_file(orders in orders()) {
        let expected = values(json(&orders).as_bytes());
        prop_assert_eq!((expected.len(), &*expected[0][1]), (orders.len(), "37.7"));
        prop_assert_eq!(&values(csv(&orders).as_bytes()), &expected, "CSV");
        prop_assert_eq!(&values(&parquet(&orders)), &expected, "Parquet");
    }
}
