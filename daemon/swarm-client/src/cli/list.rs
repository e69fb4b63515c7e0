//! The options of commands that list objects: `--filter`, `--quiet` and `--format`.

use serde::Serialize;
use serde_json::json;

use super::ClientError;
use super::spec::parse_pair;
use crate::api::filters;
use crate::out;
use crate::table::Table;

/// Which objects a list contains.
#[derive(Clone, Debug, clap::Args)]
pub struct FilterArgs {
    /// Filters the output as the Docker CLI does, for example by label=team=x; may be repeated
    #[arg(short, long = "filter", value_name = "KEY=VALUE", value_parser = parse_pair)]
    filters: Vec<(String, String)>,
}

/// Which objects a list contains, and how it is printed.
#[derive(Clone, Debug, clap::Args)]
pub struct ListArgs {
    #[command(flatten)]
    filter: FilterArgs,
    /// Prints only the IDs
    #[arg(short, long, conflicts_with_all = ["format", "json"])]
    quiet: bool,
    /// `table`, `json`, or a template such as '{{.ID}} {{.Name}}'
    #[arg(long, default_value = "table", value_name = "FORMAT")]
    format: String,
    /// The same as --format json
    #[arg(long, conflicts_with = "format")]
    json: bool,
}

impl FilterArgs {
    /// Builds the `filters=…` query from the user's filters plus the command's `own`.
    pub(super) fn query(&self, own: &[(&str, &str)]) -> String {
        let mut pairs = own.to_vec();
        pairs.extend(
            self.filters
                .iter()
                .map(|(key, value)| (key.as_str(), value.as_str())),
        );
        filters(&pairs)
    }
}

impl ListArgs {
    /// See [`FilterArgs::query`].
    pub(super) fn query(&self, own: &[(&str, &str)]) -> String {
        self.filter.query(own)
    }

    /// Prints the raw response or its table, depending on the selected format.
    pub(super) fn print<const N: usize>(
        &self,
        answer: &impl Serialize,
        table: &Table<N>,
    ) -> Result<(), ClientError> {
        let format = if self.quiet {
            "{{.ID}}"
        } else {
            self.format.as_str()
        };

        if self.json || format == "json" {
            out::line(json!(answer));
        } else if format == "table" {
            out::line(table.render());
        } else {
            for line in expand(format, table)? {
                out::line(line);
            }
        }
        Ok(())
    }
}

/// Renders `template` once per row. Only the field syntax of Go templates, such as `{{.Name}}`, is supported.
fn expand<const N: usize>(template: &str, table: &Table<N>) -> Result<Vec<String>, ClientError> {
    let fields: Vec<String> = table.header().map(field_name).collect();
    let invalid = || ClientError::Template {
        template: template.to_owned(),
        fields: format!("{{{{.{}}}}}", fields.join("}}, {{.")),
    };
    if !template.contains("{{") || template.starts_with("table") {
        return Err(invalid());
    }

    // Parse the template before looking at any row, so that a mistake is reported even if the list is empty.
    let unescaped = template.replace("\\t", "\t").replace("\\n", "\n");
    let mut parts = unescaped.split("{{");
    let start = parts.next().unwrap_or_default();
    let mut columns = Vec::new();
    for part in parts {
        let (action, following) = part.split_once("}}").ok_or_else(invalid)?;
        let name = action.trim().strip_prefix('.');
        let column = fields.iter().position(|field| Some(field.as_str()) == name);
        columns.push((column.ok_or_else(invalid)?, following));
    }

    let lines = table.rows().map(|row| {
        let mut line = start.to_owned();
        for &(column, following) in &columns {
            line.extend(row.get(column).map(|cell| without_marks(cell)));
            line.push_str(following);
        }
        line
    });
    Ok(lines.collect())
}

/// Docker's name for a column: `DESIRED STATE` is `DesiredState`, and `NETWORK ID` is `ID`.
fn field_name(heading: &str) -> String {
    if heading.ends_with("ID") {
        return "ID".to_owned();
    }

    let mut name = String::new();
    for word in heading.split(' ') {
        let mut letters = word.chars();
        name.extend(letters.next());
        name.extend(letters.flat_map(char::to_lowercase));
    }
    name
}

/// Strips table decorations: the `*` that marks the current node, and the indentation of old tasks.
fn without_marks(cell: &str) -> &str {
    cell.trim_start_matches(" \\_ ")
        .trim_end_matches(" *")
        .trim_end()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn templates_select_columns_and_reject_everything_else() {
        let mut table = Table::new(["NETWORK ID", "DESIRED STATE"]);
        table.row(["a *".into(), "Running".into()]);
        table.row(["b  ".into(), "Shutdown".into()]);

        let lines = expand("<{{.ID}}\\t{{ .DesiredState }}>", &table).unwrap();
        assert_eq!(lines, ["<a\tRunning>", "<b\tShutdown>"]);

        for bad in ["yaml", "{{.Name}}", "{{.ID", "{{json .}}", "table {{.ID}}"] {
            let error = expand(bad, &table).unwrap_err().to_string();
            assert!(error.contains("{{.ID}}, {{.DesiredState}}"), "{error}");
        }
    }
}
