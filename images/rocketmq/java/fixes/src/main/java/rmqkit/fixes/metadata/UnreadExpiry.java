package rmqkit.fixes.metadata;

import io.openmessaging.storage.dledger.DLedgerConfig;
import io.openmessaging.storage.dledger.store.file.MmapFile;
import io.openmessaging.storage.dledger.utils.DLedgerUtils;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.TreeSet;
import java.util.concurrent.TimeUnit;
import java.util.stream.Collectors;
import org.apache.rocketmq.broker.BrokerController;
import org.apache.rocketmq.common.MixAll;
import org.apache.rocketmq.store.ConsumeQueue;
import org.apache.rocketmq.store.SelectMappedBufferResult;
import rmqkit.fixes.Fix;
import rmqkit.fixes.Jvm;
import rmqkit.fixes.Patch;
import rmqkit.fixes.Substitute;
import rmqkit.fixes.broker.Broker;
import rmqkit.fixes.raft.Raft;

/**
 * A file expires although a consumer group has not read it, and the disk is almost empty. With this fix, such a file and all
 * later ones stay until the disk is fuller than diskMaxUsedSpaceRatio.
 */
@Fix
public final class UnreadExpiry {
    private static final int PAUSE_MS = 1000;
    private static final int MOST_NAMES = 10;
    private static final long NEVER_MS = Long.MAX_VALUE / 2;

    /** The files that end after this position stay. Until the first look, that is all of them. */
    private volatile long keptFrom;
    private String shown = "";

    /** DLedger deletes the files from the oldest on, and stops at the first that has not expired. */
    @Substitute(of = MmapFile.class, in = Patch.DLEDGER + "store.file.MmapFileList")
    public static class SeemNew {
        public static long getLastModifiedTimestamp(MmapFile file) {
            return Metadata.get().unread.keeps(file) ? NEVER_MS : file.getLastModifiedTimestamp();
        }
    }

    void start() {
        if ("false".equalsIgnoreCase(Broker.get().settings().getProperty("rmqkitKeepUnread"))) {
            keptFrom = Long.MAX_VALUE;
        } else {
            Jvm.repeat("rmqkit-unread", PAUSE_MS, this::look);
        }
    }

    private boolean keeps(MmapFile file) {
        return file.getFileFromOffset() + file.getFileSize() > keptFrom && hasRoom();
    }

    private static boolean hasRoom() {
        double used = DLedgerUtils.getDiskPartitionSpaceUsedPercent(Raft.get().folder().toString());
        return used <= Raft.get().server.getDLedgerConfig().getDiskSpaceRatioToCheckExpired();
    }

    private void look() {
        long expiredEnd = endOfExpiredFiles();
        long oldest = expiredEnd;
        Set<String> late = new TreeSet<>();
        BrokerController controller = Broker.get().controller;
        if (expiredEnd > 0) {
            for (Map.Entry<String, ? extends Map<Integer, Long>> progress : controller.getConsumerOffsetManager().getOffsetTable().entrySet()) {
                String[] topicAndGroup = progress.getKey().split("@", 2);
                long position = isConsumerGroup(topicAndGroup[1]) ? firstUnread(topicAndGroup[0], progress.getValue()) : Long.MAX_VALUE;
                if (position < expiredEnd) {
                    oldest = Math.min(oldest, position);
                    late.add(topicAndGroup[1] + " (" + topicAndGroup[0] + ")");
                }
            }
        }
        keptFrom = oldest;
        String names = late.stream().limit(MOST_NAMES).collect(Collectors.joining(", "));
        if (!names.equals(shown)) { // RocketMQ logs each change
            shown = names;
            Broker.get().show("rmqkitUnread", names);
        }
    }

    /** Returns 0 if no file has expired. The last one never does. */
    private static long endOfExpiredFiles() {
        DLedgerConfig config = Raft.get().server.getDLedgerConfig();
        long expiredMs = System.currentTimeMillis() - TimeUnit.HOURS.toMillis(config.getFileReservedHours());
        List<MmapFile> files = new ArrayList<>(Raft.get().log.getMappedFiles());
        long end = 0;
        for (int next = 1; next < files.size() && files.get(next - 1).getLastModifiedTimestamp() <= expiredMs; next++) {
            end = files.get(next).getFileFromOffset();
        }
        return end;
    }

    /** A deleted group can leave its offsets behind. */
    private static boolean isConsumerGroup(String name) {
        return !MixAll.isSysConsumerGroup(name) && Broker.get().controller.getSubscriptionGroupManager().getSubscriptionGroupTable().containsKey(name);
    }

    private static long firstUnread(String topic, Map<Integer, Long> offsets) {
        return offsets.entrySet().stream().mapToLong(each -> positionOf(topic, each.getKey(), each.getValue())).min().orElse(Long.MAX_VALUE);
    }

    private static long positionOf(String topic, int queueId, long offset) {
        ConsumeQueue queue = Broker.get().store.getConsumeQueue(topic, queueId);
        if (queue == null || Math.max(offset, queue.getMinOffsetInQueue()) >= queue.getMaxOffsetInQueue()) {
            return Long.MAX_VALUE;
        }
        SelectMappedBufferResult entry = queue.getIndexBuffer(Math.max(offset, queue.getMinOffsetInQueue()));
        if (entry == null) { // the queue is being changed or repaired
            return 0;
        }
        try {
            return entry.getByteBuffer().getLong();
        } finally {
            entry.release();
        }
    }
}
