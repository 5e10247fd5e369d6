# Undoes the changes of damage.pl. Argument: its record. With a second argument, it only prints how many of the changes
# the broker has overwritten or deleted.
#
# Bytes that the broker has written again since then are kept. Flushed to the disk: otherwise a power failure soon after
# the repair would bring the damage back.
use strict; use warnings; use IO::Handle;
my ($record, $only_count) = @ARGV;
my $replaced = 0;
open(my $in, "<", $record) or exit;
while (<$in>) {
    chomp;
    my ($file, $at, $old, $new) = split(/ /, $_, -1);
    open(my $out, "+<:raw", $file) or do { $replaced++; next };
    seek($out, $at, 0); read($out, my $now, length($new) / 2 || 1);
    if ($now ne pack("H*", $new)) { $replaced++; next }
    next if $only_count;
    seek($out, $at, 0); print $out pack("H*", $old); $out->flush && $out->sync && close($out) or die "$file: $!\n";
}
if ($only_count) { print $replaced; exit }
unlink($record) or die "$record: $!\n";
