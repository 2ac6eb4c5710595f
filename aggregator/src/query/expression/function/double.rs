//! Functions over doubles.
//!
//! Merge replays its log on any broker and must get the same bits. The standard library leaves
//! sines and logarithms to the system, so they come from `libm`.

/// The radius of the earth in kilometres, as ksqlDB has it.
const EARTH_RADIUS_KM: f64 = 6371.0;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OfDoubles {
    Sqrt,
    Power,
    Exp,
    Ln,
    Sin,
    Cos,
    Asin,
    Acos,
    Atan2,
    Radians,
    GeoDistance,
}

impl OfDoubles {
    /// Numbers beyond the function's own arguments are ignored.
    pub(super) fn apply(self, numbers: [f64; 4]) -> Result<f64, &'static str> {
        let [first, second, ..] = numbers;
        let result = match self {
            OfDoubles::Sqrt => first.sqrt(),
            OfDoubles::Power => libm::pow(first, second),
            OfDoubles::Exp => libm::exp(first),
            OfDoubles::Ln => libm::log(first),
            OfDoubles::Sin => libm::sin(first),
            OfDoubles::Cos => libm::cos(first),
            OfDoubles::Asin => libm::asin(first),
            OfDoubles::Acos => libm::acos(first),
            OfDoubles::Atan2 => libm::atan2(first, second),
            OfDoubles::Radians => radians(first),
            OfDoubles::GeoDistance => distance_km(numbers)?,
        };
        // Processors differ in the sign that they give a NaN.
        Ok(if result.is_nan() { f64::NAN } else { result })
    }
}

fn radians(degrees: f64) -> f64 {
    degrees * (std::f64::consts::PI / 180.0)
}

/// The distance along a great circle, by the haversine formula.
fn distance_km([lat1, lon1, lat2, lon2]: [f64; 4]) -> Result<f64, &'static str> {
    let is_place = |lat: f64, lon: f64| lat.abs() <= 90.0 && lon.abs() <= 180.0;
    if !is_place(lat1, lon1) || !is_place(lat2, lon2) {
        return Err("needs latitudes from -90 to 90 and longitudes from -180 to 180");
    }
    let haversine = |degrees: f64| {
        let sine = libm::sin(radians(degrees) / 2.0);
        sine * sine
    };
    let narrowing = libm::cos(radians(lat1)) * libm::cos(radians(lat2));
    let sum = haversine(lat2 - lat1) + narrowing * haversine(lon2 - lon1);
    Ok(2.0 * EARTH_RADIUS_KM * libm::asin(sum.min(1.0).sqrt()))
}
