//! Reads a dashboard.

use indexmap::IndexMap;
use streamgauge_common::timestamp::read_timestamp;
use streamgauge_logical_plan::declaration::dashboard::{
    CHARTS_MAX, ChartReduce, ChartSize, ChartType, ChartUnit, ChartView, Dashboard, DashboardChart,
    DashboardRange, DashboardView, LARGEST_MAX, NAMES_MAX, ROWS_MAX,
};

use super::{Kind, Mapping, Node, Reader, documents};

/// The field that only dashboards have.
const DASHBOARD: &str = "dashboard";
const VARIABLES: &str = "variables";
const CHART_FIELDS: [&str; 12] = [
    "topic", "column", "title", "groups", "largest", "size", "type", "columns", "by", "unit",
    "compare", "reduce",
];
const VIEW_FIELDS: [&str; 2] = ["zero", "stack"];
const RANGE: &str = "range";

/// The units that the web UI scales, each with its alternative spellings in lower case.
const UNITS: [(&str, &[&str]); 6] = [
    ("bytes", &["byte"]),
    ("seconds", &["second", "sec"]),
    ("milliseconds", &["millisecond", "ms"]),
    ("percent", &["percentage", "%"]),
    ("ratio", &["percentunit"]),
    ("number", &[]),
];
const UNIT_CHARACTERS_MAX: usize = 16;

pub(super) fn is_dashboard(root: &Node) -> bool {
    match &root.kind {
        Kind::Map(entries) => entries.iter().any(|(key, _)| key.text == DASHBOARD),
        _ => false,
    }
}

/// Reads the panels and variables of a dashboard from its text.
pub fn dashboard_view(dashboard: &Dashboard) -> DashboardView {
    let documents = documents(&dashboard.text).unwrap_or_default();
    let own = documents.iter().find(|it| is_dashboard(&it.root));
    let read = own.and_then(|it| Reader::new("").dashboard(&it.root, String::new()));
    read.map(|(_, view)| view).unwrap_or_default()
}

impl Reader<'_> {
    /// Reads a dashboard. `None` if an error makes it unusable; errors go to `self.diagnostics`.
    pub(super) fn dashboard(
        &mut self,
        root: &Node,
        text: String,
    ) -> Option<(Dashboard, DashboardView)> {
        let fields = [
            DASHBOARD,
            "title",
            "description",
            VARIABLES,
            RANGE,
            "charts",
        ];
        let mapping = self.mapping(root, "", &fields)?;
        let range = self.dashboard_range(&mapping);
        // Validate the name like a topic name, because it also appears in a URL.
        let name = self.topic(&mapping, DASHBOARD, true);
        let title = self.text(&mapping, "title", false);
        let description = self.text(&mapping, "description", false);
        let variables = self.column_list(&mapping, VARIABLES);
        let charts = self.required(&mapping, "charts")?;
        let Kind::List(nodes) = &charts.kind else {
            let reason = "must be a list of charts, such as [{ topic: revenue-live }]";
            self.error(&charts.place, "charts", reason, None);
            return None;
        };
        if nodes.is_empty() || nodes.len() > CHARTS_MAX {
            let reason = format!("needs 1 to {CHARTS_MAX} charts, but has {}", nodes.len());
            self.error(&charts.place, "charts", reason, None);
        }
        let (charts, views) = nodes.iter().filter_map(|node| self.chart(node)).unzip();
        let dashboard = Dashboard {
            name: name?,
            title: title.map(|title| title.text),
            description: description.map(|description| description.text),
            variables: variables.unwrap_or_default(),
            charts,
            text,
        };
        let charts = views;
        Some((dashboard, DashboardView { range, charts }))
    }

    fn dashboard_range(&mut self, mapping: &Mapping<'_>) -> Option<DashboardRange> {
        let node = self.find(mapping, RANGE)?;
        if matches!(node.kind, Kind::Scalar) {
            let from = -self.positive_duration(mapping, RANGE)?;
            return Some(DashboardRange { from, to: 0 });
        }
        let bounds = self.mapping(node, RANGE, &["from", "to"])?;
        let [from, to] = ["from", "to"].map(|field| {
            let text = self.text(&bounds, field, true)?;
            let time_ms = read_timestamp(&text.text).filter(|it| *it > 0);
            if time_ms.is_none() {
                let reason = "must be a time after 1970, such as 2026-11-27T08:00:00Z";
                let advice = "for a range up to now, write a duration: 'range: 6h'".to_owned();
                self.error(&text, &bounds.path(field), reason, Some(advice));
            }
            time_ms
        });
        let (from, to) = from.zip(to)?;
        if from >= to {
            self.error(&node.place, RANGE, "from must be before to", None);
        }
        Some(DashboardRange { from, to })
    }

    fn chart_view(&mut self, mapping: &Mapping<'_>, kind: ChartType) -> ChartView {
        let truths = [("true", true), ("false", false)];
        let [zero, stack] = VIEW_FIELDS.map(|field| self.choice(mapping, field, &truths));
        let (zero, stack) = (zero.unwrap_or(true), stack.unwrap_or(false));
        if kind != ChartType::Line && (stack || !zero) {
            let reason = "zero and stack apply only to type: line";
            self.error(mapping.place, "charts", reason, None);
        } else if stack && !zero {
            let reason = "a stack begins at zero; help: remove stack or zero";
            self.error(mapping.place, "charts", reason, None);
        }
        ChartView { zero, stack }
    }

    fn chart(&mut self, node: &Node) -> Option<(DashboardChart, ChartView)> {
        let fields = [&CHART_FIELDS[..], &VIEW_FIELDS].concat();
        let mapping = self.mapping(node, "charts", &fields)?;
        let topic = self.topic(&mapping, "topic", true);
        let kind = self.choice(&mapping, "type", ChartType::NAMED);
        let kind = kind.unwrap_or_default();
        let column = self.text(&mapping, "column", false);
        let columns = self.column_list(&mapping, "columns");
        if let (Some(column), Some(_)) = (&column, &columns) {
            let advice = Some("list all columns in columns".to_owned());
            self.error(
                column,
                "charts.column",
                "cannot be combined with columns",
                advice,
            );
        }
        let by = self.column_list(&mapping, "by");
        let unit = self.chart_unit(&mapping);
        let compare = self.find(&mapping, "compare");
        let compare_ms = compare.and_then(|_| self.positive_duration(&mapping, "compare"));
        let reduce = self.choice(&mapping, "reduce", ChartReduce::NAMED);
        let title = self.text(&mapping, "title", false);
        let groups = self.text(&mapping, "groups", false);
        let largest = self.largest_groups(&mapping, kind);
        let sizes = [
            ("normal", ChartSize::Normal),
            ("wide", ChartSize::Wide),
            ("large", ChartSize::Large),
        ];
        let size = self.choice(&mapping, "size", &sizes);
        let view = self.chart_view(&mapping, kind);
        let chart = DashboardChart {
            topic: topic?,
            kind,
            column: column.map(|column| column.text),
            columns: columns.unwrap_or_default(),
            by,
            unit,
            compare: compare.map(|compare| compare.place.text.clone()),
            compare_ms,
            reduce: reduce.unwrap_or_default(),
            title: title.map(|title| title.text),
            groups: groups.map(|groups| groups.text),
            largest,
            size: size.unwrap_or_default(),
            place: (node.place.line, node.place.column),
        };
        Some((chart, view))
    }

    /// Reads a list of distinct column names, or a single name.
    fn column_list(&mut self, mapping: &Mapping<'_>, field: &str) -> Option<Vec<String>> {
        let (node, path) = (self.find(mapping, field)?, mapping.path(field));
        let items = match &node.kind {
            Kind::List(items) => items.as_slice(),
            _ => std::slice::from_ref(node),
        };
        if items.len() > NAMES_MAX {
            let reason = format!("takes at most {NAMES_MAX} names, but has {}", items.len());
            self.error(&node.place, &path, reason, None);
            return None;
        }
        let mut names = Vec::new();
        for item in items {
            let name = &item.place.text;
            if !matches!(item.kind, Kind::Scalar) || name.is_empty() {
                let reason = "must be a list of column names, such as [shop, country]";
                self.error(&item.place, &path, reason, None);
            } else if names.contains(name) {
                self.error(&item.place, &path, format!("has '{name}' twice"), None);
            } else {
                names.push(name.clone());
            }
        }
        Some(names)
    }

    fn chart_unit(&mut self, mapping: &Mapping<'_>) -> Option<ChartUnit> {
        let node = self.find(mapping, "unit")?;
        let Kind::Map(entries) = &node.kind else {
            return self.unit_name(node).map(ChartUnit::All);
        };
        let mut units = IndexMap::new();
        for (column, node) in entries {
            let unit = self.unit_name(node).unwrap_or_default();
            if units.insert(column.text.clone(), unit).is_some() {
                let reason = format!("has '{}' twice", column.text);
                self.error(column, "charts.unit", reason, None);
            }
        }
        Some(ChartUnit::ByColumn(units))
    }

    fn unit_name(&mut self, node: &Node) -> Option<String> {
        let (written, lower) = (&node.place.text, node.place.text.to_lowercase());
        let length = written.chars().count();
        let reason: String = if !matches!(node.kind, Kind::Scalar) {
            "must be a unit such as bytes, or one for each column, as in { revenue: EUR }".into()
        } else if !(1..=UNIT_CHARACTERS_MAX).contains(&length) {
            format!("needs 1 to {UNIT_CHARACTERS_MAX} characters, but has {length}")
        } else if lower == "currency" {
            "needs the code of the currency, such as EUR or USD".into()
        } else {
            let mut known = UNITS.iter();
            let known = known.find(|(name, others)| *name == lower || others.contains(&&*lower));
            return Some(known.map_or_else(|| written.clone(), |(name, _)| (*name).to_owned()));
        };
        self.error(&node.place, "charts.unit", reason, None);
        None
    }

    fn largest_groups(&mut self, mapping: &Mapping<'_>, kind: ChartType) -> Option<u8> {
        let text = self.text(mapping, "largest", false)?;
        let most = match kind {
            ChartType::Line | ChartType::Figure => LARGEST_MAX,
            ChartType::Table | ChartType::Bars => ROWS_MAX,
        };
        let number = text.text.parse::<u8>().ok();
        let number = number.filter(|number| (1..=most).contains(number));
        if number.is_none() {
            let reason = format!("'{}' is not a number from 1 to {most}", text.text);
            self.error(&text, "charts.largest", reason, None);
        }
        number
    }
}
