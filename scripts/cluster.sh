# Sourced by `demo`, `conversation` and `chat`: a cluster of three demo-chat nodes on this machine. PORT= is the first node's port.

first_port=${PORT:-7001}
if ! [[ $first_port =~ ^[1-9][0-9]*$ ]] || ((first_port < 1 || first_port > 65533)); then
  die "PORT= must be a port from 1 to 65533, because the nodes use this port and the next two; it is $first_port"
fi
peers="1=127.0.0.1:$first_port,2=127.0.0.1:$((first_port + 1)),3=127.0.0.1:$((first_port + 2))"
demo_chat=${PROGRAMS:-$target/release}/demo-chat
[[ -x $demo_chat ]] || die "$demo_chat does not exist. To build it, run: make build"
