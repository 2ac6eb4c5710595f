//! Compares columns with single rows. The tests of the other formats mount this file too.

use streamgauge_protocol::batch::BatchBuilder;

use super::{
    Cell, ColumnDecoder, Decoder, Field, Format, Projection, RecordInput, Row, Schemas, Wanted,
};

/// Checks that columns of all paths have what a decoder of each single path finds.
pub fn check_columns(
    format: &Format,
    all: &Projection,
    schemas: &Schemas,
    values: &[impl AsRef<[u8]>],
) {
    let mut batch = BatchBuilder::new();
    values
        .iter()
        .for_each(|value| batch.push(0, None, Some(value.as_ref()), &[]));
    let columns = ColumnDecoder::new(format, Wanted::new(all, false).into(), schemas)
        .decode(&[batch.build().unwrap()]);
    for (slot, path) in all.paths.iter().enumerate() {
        let mut one = Projection::default();
        one.slot(path);
        let decoder = Decoder::new(format, one, schemas);
        let block = columns.block("", 0, &[slot], 0..values.len());
        for ((head, cell), value) in block.heads.iter().zip(&*block.fields[0]).zip(values) {
            if !head.is_decoded {
                continue;
            }
            let (value, mut row) = (Some(value.as_ref()), Row::new());
            decoder
                .decode(
                    RecordInput {
                        value,
                        ..RecordInput::default()
                    },
                    &mut row,
                )
                .unwrap();
            row.approximate_numbers();
            match row.field(0) {
                Field::NoContainer(_) | Field::NumberOutOfRange(_) => {
                    assert_eq!(*cell, Cell::UNDECIDED)
                }
                field => assert_eq!(
                    format!("{:?}", block.heaps.decoded.field(cell).unwrap()),
                    format!("{field:?}")
                ),
            }
        }
    }
}
