# Stops an ext4 file system without flushing it. Arguments: a folder on it, and its loop device.
use strict; use warnings;
use Fcntl;
my ($folder, $device) = @ARGV;
sysopen(my $opened, $folder, O_RDONLY | O_DIRECTORY) or die "$folder: $!\n";
my ($disk, $wanted) = ((stat $opened)[0], (stat $device)[6]);
die "$folder is not on $device\n" unless $device =~ m(^/dev/loop\d+$) && $disk == $wanted;
my $drop_journal = pack("L", 2);
ioctl($opened, 0x8004587D, $drop_journal) or die "EXT4_IOC_SHUTDOWN: $!\n";
