//! The host names of AWS services.

/// The variant of the regional hosts that the environment selects.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AmazonHosts {
    pub(super) is_fips: bool,
    pub(super) is_dual_stack: bool,
}

impl AmazonHosts {
    pub(crate) fn s3(self, region: &str) -> String {
        let fips = if self.is_fips { "-fips" } else { "" };
        let stack = if self.is_dual_stack { ".dualstack" } else { "" };
        format!("s3{fips}{stack}.{region}.{}", domain(region, false))
    }

    pub(super) fn sts(self, region: &str) -> String {
        // GovCloud's ordinary host is its FIPS host.
        let has_fips_host = self.is_dual_stack || !region.starts_with("us-gov-");
        let fips = if self.is_fips && has_fips_host {
            "-fips"
        } else {
            ""
        };
        format!("sts{fips}.{region}.{}", domain(region, self.is_dual_stack))
    }
}

fn domain(region: &str, is_dual_stack: bool) -> &'static str {
    match (region.starts_with("cn-"), is_dual_stack) {
        (false, false) => "amazonaws.com",
        (false, true) => "api.aws",
        (true, false) => "amazonaws.com.cn",
        (true, true) => "api.amazonwebservices.com.cn",
    }
}
