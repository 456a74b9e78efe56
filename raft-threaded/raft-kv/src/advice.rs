//! The commands and flags of `raft-kv` that errors and log lines recommend.

use raft_threaded::front::{Advised, name_operations};

/// Makes errors and log lines of this process name the commands of `raft-kv` instead of the calls
/// of `raft-threaded`.
pub fn name_commands() {
    name_operations(command);
}

fn command(operation: Advised) -> String {
    let command: &str = match operation {
        Advised::StartJoiner(node) => {
            &format!("`raft-kv serve --join --id {node}` and an empty --data folder")
        }
        Advised::AttachNode(node) => {
            &format!("`raft-kv attach --to CLIENT-ADDRESS-OF-A-MEMBER {node}=HOST:PEER-PORT`")
        }
        Advised::MoveFromMember(node) => {
            &format!("`raft-kv move --to CLIENT-ADDRESS-OF-A-MEMBER {node}=HOST:PEER-PORT`")
        }
        Advised::MoveNode(node) => &format!("`raft-kv move {node}=HOST:PEER-PORT`"),
        Advised::CreateFolders => "`raft-kv init`",
        Advised::CreateJoiner => "`raft-kv serve --join --id N`",
        Advised::Init => "`raft-kv init --to`",
        Advised::Attach => "`raft-kv attach`",
        Advised::Detach => "`raft-kv detach`",
        Advised::Replace => "`raft-kv replace`",
        Advised::Demote => "`raft-kv demote`",
        Advised::Reset => "`raft-kv reset`",
        Advised::Move => "`raft-kv move`",
        Advised::Members => "`raft-kv members`",
        Advised::Salvage => "`raft-kv wal salvage`",
        Advised::ClientMemory => "`--client-memory-mib`",
        Advised::Encrypt => "`--tls-ca`",
        Advised::Secret => "`--secret-file`, which `raft-kv secret FILE` creates",
        Advised::Password => "`--require-pass-file`",
        Advised::TrustNetwork => "`--trusted-network`",
    };
    command.to_string()
}
