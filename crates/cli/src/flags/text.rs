//! Support for values that have the same text form in flags, environment variables and files.

/// Implements `TryFrom<String>` through `FromStr`, so that serde parses a value in the
/// configuration file the same way as clap parses the flag.
macro_rules! from_text {
    ($value:ty) => {
        impl TryFrom<String> for $value {
            type Error = String;

            fn try_from(text: String) -> Result<Self, String> {
                text.parse()
            }
        }
    };
}

pub(crate) use from_text;
