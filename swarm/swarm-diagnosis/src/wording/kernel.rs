//! What to tell the user of a host whose kernel cannot run the data plane.

use std::io;

use overlay_dataplane::DataPlaneFailure;
use overlay_linux::userns;

/// The cause and the remedy for the failures of [`overlay_dataplane::check_kernel`].
pub fn explain_kernel_failures(failures: &[DataPlaneFailure]) -> String {
    let mut text = "this host cannot run a node, because its kernel rejects part of the network configuration:\n".to_owned();
    for failure in failures {
        text += &format!("  {failure}\n");
    }
    text + remedy(failures)
}

fn remedy(failures: &[DataPlaneFailure]) -> &'static str {
    let is_denied = failures.iter().any(|failure| failure.permission_denied);
    if failures.iter().any(is_at_limit) {
        "raise that limit, because each node and task needs namespaces and files of its own"
    } else if is_denied && userns::is_host_root() {
        "check what restricts this process: its capabilities, a container, AppArmor or SELinux"
    } else if is_denied {
        "the kernel does not allow unprivileged users to do this: run the program with sudo"
    } else {
        "as root, run `modprobe -a bridge macvlan veth vxlan nf_tables nf_nat nft_socket nft_fwd_netdev nft_dup_netdev \
         nft_fib_inet`; if one is missing, as on WSL2, or that does not help, boot a distribution's Linux 6.1 or later"
    }
}

fn is_at_limit(failure: &DataPlaneFailure) -> bool {
    failure.open_file_limit.is_some() || failure.io_error_kind == Some(io::ErrorKind::QuotaExceeded)
}
