//! The objects in request bodies, as in Docker's `api/types`.

/// The schema, as semicolon-separated entries: a type name followed by its fields.
///
/// `Field:Type` is an object or a list of objects of that type; other fields are opaque. A suffix such as
/// `@1.46` gives the API version that added a service field.
pub(super) const TYPES: &str = "
    ServiceSpec  Name Labels TaskTemplate:TaskSpec Mode:ServiceMode UpdateConfig:UpdateConfig
        RollbackConfig:UpdateConfig@1.28 Networks:NetworkTarget EndpointSpec:EndpointSpec;
    ServiceMode  Replicated:Replicated Global:Empty ReplicatedJob:ReplicatedJob GlobalJob:Empty;
    Replicated  Replicas;
    ReplicatedJob  MaxConcurrent TotalCompletions;
    UpdateConfig  Parallelism Delay FailureAction Monitor MaxFailureRatio Order@1.29;
    NetworkTarget  Target Aliases DriverOpts;
    EndpointSpec  Mode Ports:Port;
    Port  Name Protocol TargetPort PublishedPort PublishMode;

    TaskSpec  ContainerSpec:ContainerSpec PluginSpec NetworkAttachmentSpec Resources:Resources
        RestartPolicy:RestartPolicy Placement:Placement Networks:NetworkTarget LogDriver:Driver
        ForceUpdate Runtime;
    Resources  Limits:Limits Reservations:Reservations SwapBytes@1.52 MemorySwappiness@1.52;
    Limits  NanoCPUs MemoryBytes Pids@1.41;
    Reservations  NanoCPUs MemoryBytes GenericResources:GenericResource;
    GenericResource  NamedResourceSpec:Amount DiscreteResourceSpec:Amount;
    Amount  Kind Value;
    RestartPolicy  Condition Delay MaxAttempts Window;
    Placement  Constraints Preferences:Preference@1.28 MaxReplicas@1.40 Platforms:Platform;
    Preference  Spread:Spread;
    Spread  SpreadDescriptor;
    Platform  Architecture OS;

    ContainerSpec  Image Labels Command Args Hostname Env Dir User Groups Privileges:Privileges@1.29
        Init@1.37 StopSignal@1.28 TTY OpenStdin ReadOnly@1.28 Mounts:Mount StopGracePeriod
        Healthcheck:Healthcheck Hosts DNSConfig:DNSConfig Secrets:Secret Configs:Config@1.30
        Isolation Sysctls@1.40 CapabilityAdd@1.41 CapabilityDrop@1.41 Ulimits:Ulimit@1.41
        OomScoreAdj@1.46;
    Privileges  CredentialSpec:CredentialSpec SELinuxContext:SELinuxContext Seccomp:Seccomp@1.44
        AppArmor:AppArmor@1.44 NoNewPrivileges@1.44;
    CredentialSpec  Config@1.40 File Registry;
    SELinuxContext  Disable User Role Type Level;
    Seccomp  Mode Profile;
    AppArmor  Mode;
    Healthcheck  Test Interval Timeout StartPeriod@1.29 StartInterval@1.44 Retries;
    DNSConfig  Nameservers Search Options;
    Secret  File:File SecretID SecretName;
    Config  File:File Runtime:Empty ConfigID ConfigName;
    File  Name UID GID Mode;
    Ulimit  Name Soft Hard;

    Mount  Type Source Target ReadOnly Consistency BindOptions:BindOptions
        VolumeOptions:VolumeOptions ImageOptions:ImageOptions@1.48 TmpfsOptions:TmpfsOptions
        ClusterOptions:Empty;
    BindOptions  Propagation NonRecursive@1.40 CreateMountpoint@1.42 ReadOnlyNonRecursive@1.44
        ReadOnlyForceRecursive@1.44;
    VolumeOptions  NoCopy Labels Subpath@1.45 DriverConfig:Driver;
    ImageOptions  Subpath;
    TmpfsOptions  SizeBytes Mode Options@1.46;

    SecretSpec  Name Labels Data Driver:Driver Templating:Driver;
    ConfigSpec  Name Labels Data Templating:Driver;
    NodeSpec  Name Labels Role Availability;

    NetworkSpec  Name Driver Scope EnableIPv4 EnableIPv6 IPAM:IPAM Internal Attachable Ingress
        ConfigOnly ConfigFrom:ConfigFrom CheckDuplicate Options Labels;
    IPAM  Driver Options Config:IPAMConfig;
    IPAMConfig  Subnet IPRange Gateway AuxiliaryAddresses;
    ConfigFrom  Network;
    ConnectRequest  Container EndpointConfig Force;

    InitRequest  ListenAddr AdvertiseAddr DataPathAddr DataPathPort ForceNewCluster Spec:SwarmSpec
        AutoLockManagers Availability DefaultAddrPool SubnetSize;
    JoinRequest  ListenAddr AdvertiseAddr DataPathAddr RemoteAddrs JoinToken Availability;
    UnlockRequest  UnlockKey;
    SwarmSpec  Name Labels Orchestration:Orchestration Raft:Raft Dispatcher:Dispatcher
        CAConfig:CAConfig TaskDefaults:TaskDefaults EncryptionConfig:EncryptionConfig;
    Orchestration  TaskHistoryRetentionLimit;
    Raft  SnapshotInterval KeepOldSnapshots LogEntriesForSlowFollowers ElectionTick HeartbeatTick;
    Dispatcher  HeartbeatPeriod;
    CAConfig  NodeCertExpiry ExternalCAs:ExternalCA SigningCACert SigningCAKey ForceRotate;
    ExternalCA  Protocol URL Options CACert;
    TaskDefaults  LogDriver:Driver;
    EncryptionConfig  AutoLockManagers;

    Driver  Name Options;
    Empty
";
