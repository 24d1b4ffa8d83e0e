//! Compares searches that have generated filters with a scan of an ordinary table.

use super::*;

const CASES_PER_TABLE: usize = 1000;
const ROWS: usize = 40;

/// The values of each column, as SQL. The first four are stored, and the rest are only operands.
const VALUES: [(&str, &str); 6] = [
    ("shard", "'a'|'b'|'c'|NULL|'B'|''"),
    ("year", "1|2|3|-4|2.0|2.5|NULL"),
    ("flag", "0|1|0|1|2|0.5|NULL"),
    ("n", "0|3|-3|4294967299|3.0|3.5|1e19|NULL|'3'"),
    ("x", "0.1|2.0|-0.5|1e300|2|9007199254740993|NULL"),
    (
        "at",
        "'a'|'A'|'longer than twelve'|'longer than twelve bytes'|''|'longer than '|NULL|3",
    ),
];

/// The forms of a condition. `C` is a column, `D` is another, and each `V` is a value of `C`.
const COMPARISONS: &str = "C = V|C != V|C < V|C <= V|V < C|C >= V|C IN (V)|C IN (V, V, V)|\
    C BETWEEN V AND V|(C = V OR C = V)|C IN (SELECT V UNION SELECT V)|C = (SELECT V)";
const OTHER_CONDITIONS: &str = "C|NOT C|C IS V|C IS NOT V|C IS NULL|C NOT NULL|C NOT IN (V, V)|\
    +C = V|+C != V|concat(C) != V|C < D|C != D|(C = V OR D > 0)|(C < V OR C > V)|C LIKE 'a%'|\
    C GLOB 'l*'|C = V COLLATE NOCASE|C != V COLLATE NOCASE|C IN (SELECT V COLLATE NOCASE)|\
    (C, 1) IN (VALUES (V, 1), (V, 1))|(C, D) > (V, 0)|typeof(C) = 'null'|iif(C = V, 0, 1)|\
    EXISTS (SELECT 1 FROM few WHERE item = C)|NOT EXISTS (SELECT 1 FROM few WHERE item = C)|\
    (SELECT count(*) FROM few WHERE item < C) = 1|1 IN (SELECT item FROM few WHERE C > V)|\
    C + 0 IN (SELECT rowid FROM few)|note = 'odd'";

/// The places of a search and its filter. Each leaves the keys in the view `result`.
const PLACES: [&str; 10] = [
    "CREATE VIEW result AS SELECT id FROM v WHERE MATCHES AND k = 3 AND FILTER",
    "CREATE VIEW result AS SELECT id FROM v WHERE FILTER AND MATCHES ORDER BY distance LIMIT 3",
    "CREATE TEMP VIEW result AS SELECT DISTINCT id FROM v WHERE k = 3 AND FILTER AND MATCHES",
    "CREATE VIEW filtered AS SELECT id, e, k FROM v WHERE FILTER;
     CREATE VIEW result AS SELECT id FROM filtered WHERE MATCHES AND k = 3",
    "CREATE VIEW result AS WITH near AS (SELECT *, distance FROM v WHERE MATCHES AND k = 3)
     SELECT id FROM near WHERE FILTER",
    "CREATE VIEW result AS SELECT id FROM keys JOIN v ON id = own
     WHERE MATCHES AND k = 3 AND FILTER ORDER BY distance",
    "CREATE VIEW result AS SELECT id FROM (SELECT 3 AS wanted FROM few LIMIT 1)
     CROSS JOIN v WHERE MATCHES AND k = wanted AND FILTER",
    "CREATE VIEW result AS SELECT own FROM keys JOIN plain AS p ON p.id = own
     WHERE own IN (SELECT id FROM v WHERE MATCHES AND k = 3 AND FILTER) ORDER BY p.distance",
    "CREATE VIEW result AS SELECT id FROM keys CROSS JOIN v
     WHERE id = own AND MATCHES AND k = 3 AND FILTER ORDER BY distance",
    "CREATE TABLE result (found); CREATE TRIGGER searches AFTER UPDATE ON keys BEGIN
        INSERT INTO result SELECT id FROM v WHERE MATCHES AND k = 3 AND FILTER;
     END;
     UPDATE keys SET own = own WHERE own = (SELECT min(own) FROM keys)",
];

type KeyOfRow = fn(usize) -> String;

struct Generator {
    seed: u64,
    /// The keys of the rows, as SQL.
    keys: Vec<String>,
}

impl Generator {
    fn below(&mut self, end: usize) -> usize {
        self.seed += 1;
        usize::try_from(xxh3_64(&self.seed.to_le_bytes()) >> 40).unwrap() % end
    }

    fn choose<'a>(&mut self, choices: impl IntoIterator<Item = &'a str>) -> &'a str {
        let choices = Vec::from_iter(choices);
        choices[self.below(choices.len())]
    }

    fn condition(&mut self) -> String {
        let keys = self.keys.join("|") + "|NULL";
        let mut columns = VALUES.to_vec();
        columns.extend([("id", &*keys), ("id", &keys), ("distance", "0.1|0.7|1|2.3")]);
        let (column, values) = columns[self.below(columns.len())];
        let (other, _) = columns[self.below(columns.len())];
        let forms = match column {
            // Any other condition on the distance alone applies to the nearest rows.
            "distance" => "C < V|C <= V|V < C|C >= V|C BETWEEN V AND V",
            _ => self.choose([COMPARISONS, COMPARISONS, COMPARISONS, OTHER_CONDITIONS]),
        };
        let words = self.choose(forms.split('|'));
        let words = words.split_inclusive(|letter: char| !letter.is_ascii_alphabetic());
        let mut condition = String::new();
        for word in words {
            let name = word.trim_end_matches(|letter: char| !letter.is_ascii_alphabetic());
            condition += match name {
                "C" => column,
                "D" => other,
                "V" => self.choose(values.split('|')),
                _ => name,
            };
            condition += &word[name.len()..];
        }
        condition
    }

    /// Creates the table `v`, and its copy `plain`. No two rows have the same distance.
    fn create_tables(&mut self, key_type: &str) -> Connection {
        let sqlite = guarded();
        let mut sql = format!(
            "CREATE VIRTUAL TABLE v USING vec0(id {key_type} primary key, e float[1],
                shard text partition key, year int partition key, flag bool, n int, x double,
                at text, +note text, chunk_size=8);"
        );
        for row in 0..ROWS {
            let values = VALUES.map(|(_, values)| self.choose(values.split('|').take(4)));
            let (key, tenths) = (&self.keys[row], row * 7 % ROWS);
            sql += &format!(
                "INSERT INTO v VALUES ({key}, json_array({tenths} / 10.0), {},
                    iif({row} % 2, 'odd', NULL));",
                values.join(", ")
            );
        }
        sql += "CREATE TABLE plain AS SELECT *, vec_distance_l2(e, '[0]') AS distance FROM v;
            CREATE TABLE keys (own PRIMARY KEY); INSERT INTO keys SELECT id FROM v;
            CREATE TABLE few (item); INSERT INTO few VALUES (1), (3), ('a')";
        sqlite.execute_batch(&sql).unwrap();
        sqlite
    }
}

fn search(
    sqlite: &Connection,
    place: &str,
    filter: &str,
) -> std::result::Result<Vec<Value>, String> {
    let sql = place.replace("MATCHES", "e MATCH '[0]'");
    let created = sqlite.execute_batch(&format!("BEGIN; {}", sql.replace("FILTER", filter)));
    let found = (created.map_err(|error| error.to_string()))
        .and_then(|()| outcome(sqlite, "SELECT * FROM result"));
    sqlite.execute_batch("ROLLBACK").unwrap();
    found
}

#[test]
fn a_search_returns_the_rows_of_a_scan_or_names_a_remedy() {
    let tables: [(&str, KeyOfRow); 3] = [
        ("integer", |row| row.to_string()),
        ("integer", |row| format!("{}", (row as i64 - 9) << 30)),
        ("text", |row| format!("'key {row}'")),
    ];
    for (seed, (key_type, key)) in (0..).step_by(1 << 30).zip(tables) {
        // The last keys are missing from the table.
        let keys = (0..ROWS + 3).map(key).collect();
        let mut generator = Generator { seed, keys };
        let sqlite = generator.create_tables(key_type);
        let mut answered = 0;
        for _ in 0..CASES_PER_TABLE {
            let conditions = (0..=generator.below(3)).map(|_| generator.condition());
            let filter = Vec::from_iter(conditions).join(" AND ");
            let place = generator.choose(PLACES);
            let scan = format!("SELECT id FROM plain WHERE {filter} ORDER BY distance LIMIT 3");
            let expected = outcome(&sqlite, &scan).unwrap();
            match search(&sqlite, place, &filter) {
                Ok(found) => {
                    assert_eq!(found, expected, "{filter} in {place}");
                    answered += usize::from(!found.is_empty());
                }
                Err(error) if error.contains("CAST") => {}
                Err(error) => {
                    assert!(error.contains("IN (SELECT"), "{filter} in {place}: {error}");
                    let remedy = format!("id IN (SELECT id FROM plain WHERE {filter})");
                    let found = search(&sqlite, place, &remedy);
                    assert_eq!(found, Ok(expected), "{remedy} in {place}");
                }
            }
        }
        assert!(answered > CASES_PER_TABLE / 4, "{answered}");
    }
}
