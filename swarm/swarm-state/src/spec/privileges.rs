//! The security options of a container.

use crate::api_objects;

api_objects! {
    /// The security options of a container.
    pub struct Privileges {
        credential_spec: CredentialSpec = "CredentialSpec",
        selinux: SelinuxContext = "SELinuxContext",
        seccomp: SecurityProfile = "Seccomp",
        app_armor: SecurityProfile = "AppArmor",
        no_new_privileges: bool = "NoNewPrivileges",
    }

    /// Where Windows finds a service account.
    pub struct CredentialSpec {
        config: String = "Config",
        file: String = "File",
        registry: String = "Registry",
    }

    /// The SELinux label of a container.
    pub struct SelinuxContext {
        disable: bool = "Disable",
        user: String = "User",
        role: String = "Role",
        kind: String = "Type",
        level: String = "Level",
    }

    /// The choice of a seccomp or AppArmor profile.
    pub struct SecurityProfile {
        mode: String = "Mode",
        /// A custom seccomp profile, as JSON in base 64.
        profile: String = "Profile",
    }
}
