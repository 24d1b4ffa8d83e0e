//! Former names of public items.

use crate::StatementMachine;
use sqlrep_core::EntryId;
use sqlrep_sql::Rules;

impl StatementMachine {
    /// Former name of [`set_rules_provider`](Self::set_rules_provider).
    #[deprecated(note = "renamed to `set_rules_provider`")]
    pub fn rules_known_by_all(&self, provider: impl Fn() -> Option<Rules> + Send + Sync + 'static) {
        self.set_rules_provider(provider);
    }

    /// Former name of [`set_entry_filter`](Self::set_entry_filter).
    #[deprecated(note = "renamed to `set_entry_filter`")]
    pub fn ask_before_each(&self, filter: impl Fn(EntryId) -> bool + Send + Sync + 'static) {
        self.set_entry_filter(filter);
    }
}
