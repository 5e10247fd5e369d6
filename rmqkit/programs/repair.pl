# Undoes the changes of damage.pl. Argument: its record.
#
# Bytes that the broker has written again since then are kept. Flushed to the disk: otherwise a power failure soon after
# the repair would bring the damage back.
use strict; use warnings; use IO::Handle;
my ($record) = @ARGV;
open(my $in, "<", $record) or exit;
while (<$in>) {
    chomp;
    my ($file, $at, $old, $new) = split(/ /, $_, -1);
    open(my $out, "+<:raw", $file) or next;
    seek($out, $at, 0); read($out, my $now, length($new) / 2 || 1);
    next if $now ne pack("H*", $new);
    seek($out, $at, 0); print $out pack("H*", $old); $out->flush && $out->sync && close($out) or die "$file: $!\n";
}
unlink($record) or die "$record: $!\n";
