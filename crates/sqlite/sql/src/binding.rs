//! Statement parameters as the crates `sqlrep` and `sqlrep-host` take them. They are converted
//! before a call returns its future, so that the future is `Send` whatever their types are.

use crate::{Parameter, Statement, Value};
use rusqlite::types::{ToSql, ValueRef};
use sqlrep_vfs::with_bound_value;
use std::collections::BTreeMap;

pub use crate::parameter_names::parameter_names;

/// The reason why parameters don't fit their statement. A retry is useless.
#[derive(Debug, thiserror::Error)]
pub enum BindError {
    /// A parameter has no value, or a value has no parameter.
    #[error("{0}")]
    Mismatch(String),
    /// A value can't be converted.
    #[error("{0}")]
    Conversion(String),
}

/// Converts a parameter or the result of a function.
///
/// # Errors
///
/// Returns why the value can't be replicated.
pub fn convert(value: &dyn ToSql) -> Result<Value, String> {
    let read = |bound: ValueRef<'_>| match bound {
        ValueRef::Text(bytes) => String::from_utf8(bytes.to_vec())
            .map(Value::Text)
            .map_err(|error| format!("{error}; bind the bytes as a BLOB")),
        other => Ok(other.into()),
    };
    with_bound_value(value, read).map_err(|error| error.to_string())?
}

/// The parameters of a statement. Every parameter needs a value, and every value must be used.
///
/// | Parameters | Write |
/// | --- | --- |
/// | none | `()` or `[]` |
/// | up to 16 | a tuple such as `(7, "Ann")`, or an array such as `[7]` |
/// | any number | `params!` or [`params_from_iter`] |
/// | named | `named_params!` |
#[expect(private_bounds, reason = "the trait is sealed")]
#[diagnostic::on_unimplemented(
    note = "pass `()`, a tuple such as `(x,)`, an array such as `[x]`, or `params![…]`"
)]
pub trait Params: IntoList {}

pub(crate) trait IntoList {
    fn into_list(self) -> ParamList;
}

/// The converted values that `params!`, `named_params!`
/// and [`params_from_iter`] return.
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct ParamList {
    values: Vec<Result<Value, String>>,
    /// The name of each value, or nothing if the values are positional.
    names: Vec<String>,
}

/// Lists positional parameters of any types: `params![7, "Ann"]`.
#[macro_export]
macro_rules! params {
    ($($value:expr),* $(,)?) => {
        $crate::binding::ParamList::default()$(.__positional(&$value))*
    };
}

/// Lists named parameters, with their prefixes: `named_params! { ":id": 7, ":name": "Ann" }`.
#[macro_export]
macro_rules! named_params {
    ($($name:literal: $value:expr),* $(,)?) => {
        $crate::binding::ParamList::default()$(.__named($name, &$value))*
    };
}

/// Collects positional parameters whose number is known only at run time.
pub fn params_from_iter(values: impl IntoIterator<Item: ToSql>) -> ParamList {
    let add = |list: ParamList, value| list.__positional(&value);
    values.into_iter().fold(ParamList::default(), add)
}

/// Returns the statement `sql` with `params`.
///
/// # Errors
///
/// Fails unless every parameter has one valid value.
pub fn bind(sql: &str, params: impl Params) -> Result<Statement, BindError> {
    params.into_list().bind(sql)
}

impl ParamList {
    pub fn __positional(mut self, value: &impl ToSql) -> Self {
        self.values.push(convert(value));
        self
    }

    pub fn __named(mut self, name: &str, value: &impl ToSql) -> Self {
        self.names.push(name.to_owned());
        self.__positional(value)
    }

    /// Matches the values with the parameters of `sql`. The cluster's own matching follows rqlite,
    /// which ignores extra values and doesn't distinguish `:a` from `@a`.
    fn bind(self, sql: &str) -> Result<Statement, BindError> {
        let wanted = parameter_names(sql);
        let values = match self.names.is_empty() {
            true => self.values,
            false => self.order_by_name(&wanted)?,
        };
        if values.len() != wanted.len() {
            let (wanted, given) = (wanted.len(), values.len());
            return Err(BindError::Mismatch(format!(
                "wrong number of parameters: the statement needs {wanted}, but got {given}"
            )));
        }
        let mut statement = Statement::text(sql);
        for (index, value) in values.into_iter().enumerate() {
            let value = value.map_err(|cause| {
                let name = label(&wanted, index);
                BindError::Conversion(format!("failed to convert the parameter {name}: {cause}"))
            })?;
            statement.parameters.push(Parameter::Positional(value));
        }
        Ok(statement)
    }

    fn order_by_name(
        self,
        wanted: &[Option<String>],
    ) -> Result<Vec<Result<Value, String>>, BindError> {
        let mut given = BTreeMap::new();
        given.extend(self.names.into_iter().zip(self.values));
        let take = |index| {
            let name = label(wanted, index);
            let value = given.remove(&name);
            value.ok_or_else(|| BindError::Mismatch(format!("the parameter {name:?} has no value")))
        };
        let values = (0..wanted.len()).map(take).collect::<Result<_, _>>()?;
        match given.keys().next() {
            Some(name) => Err(BindError::Mismatch(format!("no such parameter: {name:?}"))),
            None => Ok(values),
        }
    }
}

fn label(names: &[Option<String>], index: usize) -> String {
    let name = names[index].clone();
    name.unwrap_or_else(|| format!("?{}", index + 1))
}

macro_rules! implement {
    ([$($generic:ident)*] $type:ty, |$values:pat_param| $list:expr) => {
        impl<$($generic: ToSql),*> Params for $type {}
        impl<$($generic: ToSql),*> IntoList for $type {
            #[allow(non_snake_case, reason = "a tuple's fields are named after their types")]
            fn into_list(self) -> ParamList {
                let $values = self;
                $list
            }
        }
    };
}

macro_rules! implement_lengths {
    () => {};
    ($length:literal $first:ident $($shorter:literal $rest:ident)*) => {
        implement!([T] [T; $length], |values| params_from_iter(values));
        implement!(
            [$first $($rest)*] ($first, $($rest,)*),
            |($first, $($rest,)*)| params![$first, $($rest),*]
        );
        implement_lengths!($($shorter $rest)*);
    };
}

implement!([] ParamList, |list| list);
implement! { [] (), |()| params![] }
// The compiler infers the type of `[]` only if a single type of empty array is accepted.
implement! { [] [i64; 0], |[]| params![] }
implement! { [] &[&dyn ToSql], |values| params_from_iter(values) }
implement! {
    [] &[(&str, &dyn ToSql)],
    |values| values.iter().fold(params![], |list, (name, value)| list.__named(name, value))
}
implement_lengths!(16 A 15 B 14 C 13 D 12 E 11 F 10 G 9 H 8 I 7 J 6 K 5 L 4 M 3 N 2 O 1 P);
