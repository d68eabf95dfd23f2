//! An ensemble that requires Kerberos.

#[cfg(feature = "kerberos")]
mod realm;

use bequest_harness::ZooKeeperServer;

use crate::support::program::{check, command};

#[tokio::test]
async fn a_refused_command_names_kerberos_and_bad_services_are_errors() {
    let server = ZooKeeperServer::builder()
        .setting("authProvider.sasl", "org.apache.zookeeper.server.auth.SASLAuthenticationProvider")
        .setting("sessionRequireClientSASLAuth", true);
    let server = server.start().await.expect("ZooKeeper starts");
    let list = || {
        let command = command(&format!("zk://{}/prod", server.address()), "group list");
        command.env("KRB5_CONFIG", "/dev/null").env("KRB5CCNAME", "MEMORY:").env("KRB5_CLIENT_KTNAME", "MEMORY:")
    };
    let remedy = if cfg!(feature = "kerberos") { "run kinit" } else { "--features kerberos" };
    assert!(check(list(), 1, "requires Kerberos").await.contains(remedy));
    check(list().arg("--zk-kerberos=zookeeper"), 1, remedy).await;
    check(list().arg("--zk-kerberos="), 2, "pass a service name").await;
    for service in ["true", "/etc/krb5.keytab", "zookeeper/${HOST}", "zookeeper/", "a@b@c", "a b"] {
        check(list().args(["--zk-kerberos", service]), 1, "invalid Kerberos service").await;
    }
}
