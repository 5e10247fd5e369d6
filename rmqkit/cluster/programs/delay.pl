# Delays the packets of a netfilter queue. Arguments: the queue's number, the delay and the jitter in milliseconds, and
# the id of a process. Returns once the queue is bound, and goes on in the background as long as that process lives.
# The messages are those of linux/netfilter/nfnetlink_queue.h.
use strict; use warnings;
use constant {AF_NETLINK => 16, SOCK_RAW => 3, NETLINK_NETFILTER => 12, SOL_SOCKET => 1, SO_RCVBUFFORCE => 33};
use constant {PACKET => 0x300, VERDICT => 0x301, CONFIG => 0x302, REQUEST => 1, ACK => 4};
use constant {BIND => 1, COPY_META => 1, ACCEPT => 1};
my ($queue, $delay_ms, $jitter_ms, $owner) = @ARGV;
socket(my $kernel, AF_NETLINK, SOCK_RAW, NETLINK_NETFILTER) or die "netlink: $!\n";
setsockopt($kernel, SOL_SOCKET, SO_RCVBUFFORCE, 1 << 24);

sub request {
    my ($type, $flags, $attribute, $value) = @_;
    my $body = pack("CCn SS a* x!4", 0, 0, $queue, 4 + length $value, $attribute, $value);
    syswrite($kernel, pack("LSSLL", 16 + length $body, $type, $flags, 0, 0) . $body) or die "netlink: $!\n";
}

# The attributes NFQA_CFG_CMD, NFQA_CFG_PARAMS and NFQA_CFG_QUEUE_MAXLEN.
for my $setting ([1, pack("Cxn", BIND, 0)], [2, pack("NC", 0, COPY_META)], [3, pack("N", 1 << 16)]) {
    request(CONFIG, REQUEST | ACK, @$setting);
    sysread($kernel, my $answer, 4096) or die "netlink: $!\n";
    die "netfilter queue $queue: $!\n" if $! = -unpack("x16 l", $answer);
}
exit if fork() // die "fork: $!\n";

# perl-base has no clock below 10 ms, so this adds up the time that select has waited.
my ($now, @held) = (0);
while (kill 0, $owner) {
    # Packets leave in order, because TCP treats reordering as loss.
    request(VERDICT, REQUEST, 2, pack("NN", ACCEPT, shift(@held)->{id})) while @held && $held[0]{due} <= $now + 1e-5;
    my $timeout = @held ? $held[0]{due} - $now : 0.2;
    vec(my $readable = "", fileno $kernel, 1) = 1;
    my ($ready, $left) = select($readable, undef, undef, $timeout);
    $now += $timeout - $left;
    next unless $ready > 0 && sysread($kernel, my $message, 4096);
    my ($type, $id) = unpack("x4 S x18 N", $message);  # the first attribute is NFQA_PACKET_HDR
    push @held, {id => $id, due => $now + ($delay_ms + $jitter_ms * (rand(2) - 1)) / 1000} if $type == PACKET;
}
