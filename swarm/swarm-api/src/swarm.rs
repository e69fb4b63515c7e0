//! The swarm's settings, and the requests that form it.

use swarm_state::spec::{SwarmSpec, TlsInfo};
use swarm_state::{Timestamp, api_objects};

use crate::VersionView;

api_objects! {
    /// The settings of the swarm.
    pub struct SwarmView {
        id: String = "ID" or Zero,
        version: VersionView = "Version" or Zero,
        created_at: Timestamp = "CreatedAt" or Zero,
        updated_at: Timestamp = "UpdatedAt" or Zero,
        spec: SwarmSpec = "Spec" or Zero,
        tls_info: TlsInfo = "TLSInfo" or Zero,
        root_rotation_in_progress: bool = "RootRotationInProgress" or Zero,
        default_addr_pool: Vec<String> = "DefaultAddrPool" or Zero,
        subnet_size: u32 = "SubnetSize" or Zero,
        data_path_port: u32 = "DataPathPort" or Zero,
        /// Only in `GET /swarm`.
        join_tokens: JoinTokensView = "JoinTokens",
    }

    /// Join tokens by role, in the format `SWMTKN-1-…`.
    pub struct JoinTokensView {
        worker: String = "Worker" or Zero,
        manager: String = "Manager" or Zero,
    }

    /// The body of `POST /swarm/init`.
    pub struct InitBody {
        listen_addr: String = "ListenAddr",
        advertise_addr: String = "AdvertiseAddr",
        data_path_addr: String = "DataPathAddr",
        data_path_port: u32 = "DataPathPort",
        default_addr_pool: Vec<String> = "DefaultAddrPool",
        subnet_size: u32 = "SubnetSize",
        force_new_cluster: bool = "ForceNewCluster",
        auto_lock_managers: bool = "AutoLockManagers",
        availability: String = "Availability",
        spec: SwarmSpec = "Spec",
    }

    /// The body of `POST /swarm/join`.
    pub struct JoinBody {
        listen_addr: String = "ListenAddr",
        advertise_addr: String = "AdvertiseAddr",
        data_path_addr: String = "DataPathAddr",
        remote_addrs: Vec<String> = "RemoteAddrs",
        join_token: String = "JoinToken",
        availability: String = "Availability",
    }

    /// The response to `GET /swarm/unlockkey`, and the body of `POST /swarm/unlock`.
    pub struct UnlockKeyBody {
        unlock_key: String = "UnlockKey" or Zero,
    }
}
