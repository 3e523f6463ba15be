# Ports for servers that need their address before they start, or that restart at the same address.

# reserve_ports ADDRESS [COUNT]: prints free ports of this IPv4 address, one per line. Each is left with a connection in
# TIME_WAIT. For a minute, the kernel therefore assigns the port to no other test, but a server can bind it with
# SO_REUSEADDR. Perl starts several times faster than Python, but only without its module Socket. The numbers are
# AF_INET (2), SOCK_STREAM (1), SOL_SOCKET (1) and SO_REUSEADDR (2), as on x86-64 and arm64.
reserve_ports() {
    perl -le 'for (1 .. $ARGV[1]) {
        my ($listener, $client, $accepted);
        socket($_, 2, 1, 0) or die "socket: $!" for $listener, $client;
        setsockopt($listener, 1, 2, 1)
            && bind($listener, pack("S n C4 x8", 2, 0, split(/[.]/, $ARGV[0]))) && listen($listener, 1)
            && connect($client, getsockname $listener) && accept($accepted, $listener)
            or die "cannot reserve a port of $ARGV[0]: $!";
        close $accepted;
        print unpack("x2 n", getsockname $listener);
    }' "$1" "${2:-1}"
}

# private_host [0|1]: prints one of two loopback addresses that no other running test has, because they encode the
# test's pid. The port of a server therefore stays free after the server has exited.
private_host() { echo "127.$((1 + 64 * ${1:-0} + ($$ >> 16))).$((($$ >> 8) & 255)).$(($$ & 255))"; }
