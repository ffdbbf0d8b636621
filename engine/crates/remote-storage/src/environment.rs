//! Which environment variables configure a store. A process may use two stores with different keys: the lakebase's and a backup's.

use std::str::FromStr;

/// Marks the variables for the store of backups: `BACKUP_AWS_ACCESS_KEY_ID` and so on.
const BACKUP: &str = "BACKUP_";

const SERVICES: &[&str] = &["AWS_", "AZURE_", "GOOGLE_"];

/// Beginnings of the variables by which a cloud gives a pod its role. A pod has only one, so they count for both stores.
const OF_ROLE: &[&str] = &[
    "AWS_ROLE_",
    "AWS_WEB_IDENTITY_",
    "AWS_CONTAINER_",
    "AWS_DEFAULT_REGION",
    "AZURE_CLIENT_ID",
    "AZURE_TENANT_ID",
    "AZURE_FEDERATED_",
    "AZURE_AUTHORITY_",
];

/// The settings of a store. Not `Debug`: they include secrets.
pub(crate) enum Environment {
    /// The variables that the services' own tools read.
    Usual,
    /// Only these, by their usual names.
    Only(Vec<(String, String)>),
}

impl Environment {
    pub(crate) fn of_backups() -> Environment {
        let texts =
            std::env::vars_os().filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
        Environment::prefixed(&texts.collect::<Vec<_>>())
    }

    /// One variable with the prefix hides all usual ones, so that no key of one store is ever sent to the other's endpoint.
    fn prefixed(variables: &[(String, String)]) -> Environment {
        let begins = |name: &str, with: &[&str]| with.iter().any(|begin| name.starts_with(begin));
        let own =
            variables.iter().filter_map(|(name, value)| Some((name.strip_prefix(BACKUP)?.to_owned(), value.clone())));
        let own: Vec<_> = own.filter(|(name, _)| begins(name, SERVICES)).collect();
        if own.is_empty() {
            return Environment::Usual;
        }
        let is_inherited = |name: &String| begins(name, OF_ROLE) && own.iter().all(|(own, _)| own != name);
        let of_role = variables.iter().filter(|(name, _)| is_inherited(name));
        Environment::Only(of_role.chain(&own).filter(|(_, value)| !value.is_empty()).cloned().collect())
    }

    /// What stands before the usual name of a variable, for messages.
    pub(crate) fn prefix(&self) -> &'static str {
        if matches!(self, Environment::Usual) { "" } else { BACKUP }
    }

    /// The builder of the service whose variables begin with `service`.
    pub(crate) fn builder<B: Default, K: FromStr>(
        &self,
        service: &str,
        from_env: fn() -> B,
        with_config: fn(B, K, String) -> B,
    ) -> B {
        let Environment::Only(variables) = self else { return from_env() };
        let of_service = variables.iter().filter(|(name, _)| name.starts_with(service));
        let known = of_service.filter_map(|(name, value)| Some((name.to_ascii_lowercase().parse().ok()?, value)));
        known.fold(B::default(), |builder, (key, value)| with_config(builder, key, value.clone()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefixed_variable_hides_the_other_stores_keys_but_not_the_role() {
        let chosen = |text: &str| {
            let pairs = text.split(' ').filter_map(|pair| pair.split_once('='));
            match Environment::prefixed(&pairs.map(|(name, value)| (name.into(), value.into())).collect::<Vec<_>>()) {
                Environment::Usual => "usual".to_owned(),
                Environment::Only(pairs) => pairs.iter().map(|(name, value)| format!("{name}={value};")).collect(),
            }
        };
        assert_eq!("usual", chosen("AWS_ACCESS_KEY_ID=a BACKUP_DIR=/x"));
        assert_eq!("AWS_ACCESS_KEY_ID=b;", chosen("AWS_ENDPOINT_URL=x AWS_SESSION_TOKEN=t BACKUP_AWS_ACCESS_KEY_ID=b"));
        assert_eq!("AWS_DEFAULT_REGION=b;", chosen("AWS_DEFAULT_REGION=a BACKUP_AWS_DEFAULT_REGION=b"));
        assert_eq!("AWS_ROLE_ARN=r;", chosen("AWS_ACCESS_KEY_ID=a AWS_ROLE_ARN=r BACKUP_AWS_ENDPOINT_URL="));
    }
}
