//! Keeps passwords on the command line out of a program's output.

/// Masks the password of every argument that looks like `[scheme://]user:password@host`.
///
/// Errors quote arguments, and a ZooKeeper URL can be passed to the wrong flag, such as `--zookeeper`.
#[must_use]
pub fn redact(message: &str, arguments: impl IntoIterator<Item = String>) -> String {
    let mut message = message.to_owned();
    for argument in arguments {
        let credentials = argument.rsplit_once('@').map_or("", |(credentials, _)| credentials);
        let Some((_, rest)) = credentials.split_once(':') else { continue };
        let password = rest.strip_prefix("//").and_then(|rest| rest.split_once(':')).map_or(rest, |(_, rest)| rest);
        message = message.replace(&format!(":{password}@"), ":***@");
    }
    message
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_password_is_masked() {
        for prefix in ["zk://", "--zookeeper=ZK://", ""] {
            for password in ["secret", "a/b", "a@b:c", "a://b", "1"] {
                let argument = format!("{prefix}user:{password}@host:1/path");
                let message = redact(&format!("bad value '{argument}'"), ["--keep".to_owned(), argument]);
                assert_eq!(message, format!("bad value '{prefix}user:***@host:1/path'"));
            }
        }
    }
}
