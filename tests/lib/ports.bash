# Ports for servers that need their address before they start, or that restart at the same address.

# reserve_ports ADDRESS [COUNT]: prints free ports of this IPv4 address, one per line. Each is left with a connection in
# TIME_WAIT. For a minute, the kernel therefore assigns the port to no other test, but a server can bind it with
# SO_REUSEADDR. Perl starts several times faster than Python.
reserve_ports() {
    perl -MSocket -le 'for (1 .. $ARGV[1]) {
        my ($listener, $client, $accepted);
        socket($_, AF_INET, SOCK_STREAM, 0) or die "socket: $!" for $listener, $client;
        setsockopt($listener, SOL_SOCKET, SO_REUSEADDR, 1)
            && bind($listener, pack_sockaddr_in(0, inet_aton($ARGV[0]))) && listen($listener, 1)
            && connect($client, getsockname $listener) && accept($accepted, $listener)
            or die "cannot reserve a port of $ARGV[0]: $!";
        close $accepted;
        print +(unpack_sockaddr_in(getsockname $listener))[0];
    }' "$1" "${2:-1}"
}

# private_host [0|1]: prints one of two loopback addresses that no other running test has, because they encode the
# test's pid. The port of a server therefore stays free after the server has exited.
private_host() { echo "127.$((1 + 64 * ${1:-0} + ($$ >> 16))).$((($$ >> 8) & 255)).$(($$ & 255))"; }
