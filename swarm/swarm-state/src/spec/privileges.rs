//! The security options of a container.

use crate::api_objects;

api_objects! {
    /// The security options of a container.
    #[non_exhaustive]
    pub struct Privileges {
        credential_spec: CredentialSpec = "CredentialSpec",
        selinux: SelinuxContext = "SELinuxContext",
        seccomp: SecurityProfile = "Seccomp",
        app_armor: SecurityProfile = "AppArmor",
        no_new_privileges: bool = "NoNewPrivileges",
    }

    /// Where Windows finds a service account.
    #[non_exhaustive]
    pub struct CredentialSpec {
        config: String = "Config",
        file: String = "File",
        registry: String = "Registry",
    }

    /// The SELinux label of a container.
    #[non_exhaustive]
    pub struct SelinuxContext {
        disable: bool = "Disable",
        user: String = "User",
        role: String = "Role",
        kind: String = "Type",
        level: String = "Level",
    }

    /// The choice of a seccomp or AppArmor profile.
    #[non_exhaustive]
    pub struct SecurityProfile {
        mode: String = "Mode",
        /// A custom seccomp profile, as JSON in base 64.
        profile: String = "Profile",
    }
}
