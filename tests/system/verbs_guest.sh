#!/box/busybox sh
# verbs_guest.sh - the first process of verbs.sh's guest. It creates the adapters rxe0 and rxe1, and runs the checks.
# shellcheck shell=dash disable=SC2016,SC2317 # inner shells expand variables, and checks are called by name
[ $$ = 1 ] || exec echo "verbs_guest.sh: run tests/system/verbs.sh instead"
: "${version:?}" # of libfabric, from the kernel's command line
export PATH=/opt:/box CHORALE_DEADLINE=600 # The guest runs 62 million instructions in its second.
/box/busybox --install -s /box
{ read -r only && read -r second && command=$(cat); } </settings

finish() {
    echo "result: $1"
    poweroff -f
}

# The two ends of a veth pair are the ports. The rule sends packets between them over the pair instead of loopback.
make_adapter() {
    /opt/ip address add "192.0.2.$(($1 + 1))/24" dev "roce$1" && /opt/ip link set "roce$1" mtu 9000 up &&
        /opt/ip route add "192.0.2.$((2 - $1))" dev "roce$1" table "1$1" &&
        /opt/ip rule add pref 1 iif lo from "192.0.2.$(($1 + 1))" table "1$1" &&
        rdma link add "rxe$1" type rxe netdev "roce$1"
}

make_machine() {
    mount -t proc proc /proc && mount -t sysfs sys /sys && mount -t devtmpfs dev /dev && mkdir /dev/shm &&
        mount -t tmpfs shm /dev/shm && chmod 1777 /tmp && cd /tmp || return 1
    mount --bind /dev/null /proc/kallsyms # libfabric 1.17 reads this file in every worker, which is slow here
    while read -r module; do
        insmod "/modules/$module.ko"
    done </modules/order
    hostname guest
    printf '127.0.0.1 localhost\n192.0.2.1 guest\n' >/etc/hosts
    sysctl -qw net.ipv4.conf.all.accept_local=1 net.ipv6.conf.default.disable_ipv6=1
    /opt/ip link set lo up && /opt/ip link add roce0 type veth peer name roce1 &&
        /opt/ip rule add pref 2 table local && /opt/ip rule delete pref 0 && make_adapter 0 && make_adapter 1 &&
        chmod 666 /dev/infiniband/*
}

# Prefixes for a worker's command. `node` puts each pair of ranks on a host of its own.
cat >/opt/node <<'END'
#!/box/sh
exec unshare -u sh -c 'hostname node$((RANK / 2)) && exec "$@"' sh "$@"
END
cat >/opt/limited <<'END'
#!/box/sh
ulimit -l "$1" && shift && exec /opt/setpriv --reuid=1000 --regid=1000 --clear-groups "$@"
END
chmod 755 /opt/node /opt/limited

# ---- checks: each leaves its output in the file `out` ----

job() {
    timeout 3000 chorale run -n 4 -- node "$@" >out 2>&1
}

packets() {
    rdma statistic show link "$1/1" | sed 's/.* sent_pkts \([0-9]*\).*/\1/'
}

once="--check --iters=1 --warmup=0 --in-place=no"

# The chunks of this size need eager messages and split ones. The other checks need RDMA reads.
every_algorithm() {
    local first second
    first=$(packets rxe0) second=$(packets rxe1)
    # shellcheck disable=SC2086 # several options
    job chorale bench --allreduce=all --sizes=96K $once --format=json || return 1
    grep -q "\"network\": .*verbs;ofi_rxm, libfabric $version\\." out && grep -q '"adapter": "rxe0+rxe1"' out &&
        [ "$(grep '"transport"' out | sort -u | tr -d ' ')" = '"transport":"shm+verbs",' ] &&
        [ "$(grep -c '"wrong": 0' out)" -ge 15 ] &&
        [ $(($(packets rxe0) - first)) -gt 300 ] && [ $(($(packets rxe1) - second)) -gt 300 ]
}

# The worker reads the adapters' counters around one allreduce, and then reduces a read-only vector.
library() {
    job comm_worker_verbs && cat out
}

killed_worker() {
    local run busy
    busy=$(($(packets rxe0) + $(packets rxe1) + 1500))
    job sh -c 'echo $$ >"pid$RANK" && exec chorale bench --allreduce=ring --sizes=1M --iters=100000' &
    run=$!
    while [ -d /proc/$run ] && [ $(($(packets rxe0) + $(packets rxe1))) -lt $busy ]; do
        sleep 1
    done
    kill -KILL "$(cat pid3)"
    ! wait $run && grep -q 'rank 3 on node1: killed' out && [ -z "$(rdma resource show mr)" ]
}

doctor_of_the_job() {
    job chorale doctor && grep -q '^ok  *transport  verbs .*rxe0' out && grep -q '^ok  *transport  verbs .*rxe1' out &&
        grep -q '^ok  *job  *transport  *shm+verbs' out && grep -q '^ok  *job  *node0,node1  *latency' out
}

# With the usual limit, an ordinary user's run works or names that limit. doctor must agree.
memory_limit() {
    local works=false
    # shellcheck disable=SC2086 # several options
    job limited 8192 chorale bench --allreduce=ring --sizes=1M $once && grep -q 'verbs;ofi_rxm' out &&
        ! grep -q 'passed over' out && works=true
    $works || grep -q 'ulimit -l' out || return 1
    echo "ulimit -l 8192: the run $($works && echo works || echo names the limit)"
    limited 8192 chorale doctor >>out 2>&1 && grep -q '^note  limit  *locked memory' out || return 1
    if $works; then
        grep -q '^ok  *transport  verbs .*exchanged' out && ! grep -q '^note  transport  verbs' out
    else
        grep -q '^note  transport  verbs .*ulimit -l' out && ! grep -q '^ok  *transport  verbs' out
    fi
}

# The kernel has an adapter that libfabric cannot use, as in a container without its devices.
hidden_adapter() {
    unshare -m sh -c 'mount -t tmpfs none /dev/infiniband && exec chorale doctor' >out 2>&1 &&
        grep -q '^note  transport  verbs .*rxe0' out
}

given_command() {
    eval "$command"
}

# libfabric's own test tells a broken guest from a broken chorale.
pingpong() {
    FI_UNIVERSE_SIZE=16 timeout 200 fi_pingpong -p 'verbs;ofi_rxm' -e rdm -m tagged -c -I 1 -S 262144 "$@"
}

guest_works() {
    pingpong -d rxe0 >out 2>&1 &
    sleep 20
    pingpong -d rxe0 192.0.2.1 >>out 2>&1 && wait $!
}

make_machine || finish "the guest's kernel cannot create Soft-RoCE adapters"
echo "adapters: $(cd /sys/class/infiniband && echo *), Linux $(uname -r)"
# shellcheck disable=SC3045 # busybox has this limit
ulimit -l unlimited
passed=0 failed=0
[ "$version" = 1 ] || export LD_LIBRARY_PATH="$second"
[ -z "$command" ] || only=given_command
# shellcheck source=tests/base/sample.sh
. /sample.sh
checks='' column=0
for check in every_algorithm library killed_worker memory_limit; do
    ! sampled "$version" $((column += 1)) 2 || checks="$checks $check"
done
[ "$version" != 1 ] || checks="$checks hidden_adapter doctor_of_the_job" # the last one is too slow to run twice
for check in ${only:-$checks}; do
    : >out
    if "$check"; then
        passed=$((passed + 1))
        echo "ok: $check"
    else
        failed=$((failed + 1))
        echo "FAILED: $check"
        tail -n 60 out
    fi
done
unset LD_LIBRARY_PATH
[ $passed -gt 0 ] || guest_works || finish "fi_pingpong fails in the guest: $(tail -n 1 out)"
finish "$passed passed, $failed failed"
