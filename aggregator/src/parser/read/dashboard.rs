//! Reads a dashboard.

use super::{Kind, Node, Reader};
use crate::query::declaration::dashboard::{
    CHARTS_MAX, ChartSize, Dashboard, DashboardChart, LARGEST_MAX,
};

/// The field that only dashboards have.
const DASHBOARD: &str = "dashboard";

pub(super) fn is_dashboard(root: &Node) -> bool {
    match &root.kind {
        Kind::Map(entries) => entries.iter().any(|(key, _)| key.text == DASHBOARD),
        _ => false,
    }
}

impl Reader<'_> {
    /// `None` if a mistake makes the dashboard unusable; the mistakes are in `self.mistakes`.
    pub(super) fn dashboard(&mut self, root: &Node, text: String) -> Option<Dashboard> {
        let mapping = self.mapping(root, "", &[DASHBOARD, "title", "description", "charts"])?;
        // The name is part of an address, as those of topics are.
        let name = self.topic(&mapping, DASHBOARD, true);
        let title = self.text(&mapping, "title", false);
        let description = self.text(&mapping, "description", false);
        let charts = self.required(&mapping, "charts")?;
        let Kind::List(nodes) = &charts.kind else {
            let reason = "must be a list of charts, such as [{ topic: revenue-live }]";
            self.mistake(&charts.place, "charts", reason, None);
            return None;
        };
        if nodes.is_empty() || nodes.len() > CHARTS_MAX {
            let reason = format!("needs 1 to {CHARTS_MAX} charts, but has {}", nodes.len());
            self.mistake(&charts.place, "charts", reason, None);
        }
        let charts = nodes.iter().filter_map(|node| self.chart(node)).collect();
        Some(Dashboard {
            name: name?,
            title: title.map(|title| title.text),
            description: description.map(|description| description.text),
            charts,
            text,
        })
    }

    fn chart(&mut self, node: &Node) -> Option<DashboardChart> {
        let fields = ["topic", "column", "title", "groups", "largest", "size"];
        let mapping = self.mapping(node, "charts", &fields)?;
        let topic = self.topic(&mapping, "topic", true);
        let column = self.text(&mapping, "column", false);
        let title = self.text(&mapping, "title", false);
        let groups = self.text(&mapping, "groups", false);
        let largest = self.text(&mapping, "largest", false).and_then(|text| {
            let number = text.text.parse::<u8>().ok();
            let number = number.filter(|number| (1..=LARGEST_MAX).contains(number));
            if number.is_none() {
                let reason = format!("'{}' is not a number from 1 to {LARGEST_MAX}", text.text);
                self.mistake(&text, "charts.largest", reason, None);
            }
            number
        });
        let sizes = [
            ("normal", ChartSize::Normal),
            ("wide", ChartSize::Wide),
            ("large", ChartSize::Large),
        ];
        let size = self.choice(&mapping, "size", &sizes);
        Some(DashboardChart {
            topic: topic?,
            column: column.map(|column| column.text),
            title: title.map(|title| title.text),
            groups: groups.map(|groups| groups.text),
            largest,
            size: size.unwrap_or_default(),
        })
    }
}
