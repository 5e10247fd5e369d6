package rmqkit.simulator.node;

import io.openmessaging.storage.dledger.DLedgerConfig;
import io.openmessaging.storage.dledger.DLedgerLeaderElector;
import io.openmessaging.storage.dledger.DLedgerServer;
import io.openmessaging.storage.dledger.MemberState;
import io.openmessaging.storage.dledger.entry.DLedgerEntry;
import io.openmessaging.storage.dledger.entry.DLedgerEntryCoder;
import io.openmessaging.storage.dledger.exception.DLedgerException;
import io.openmessaging.storage.dledger.protocol.AppendEntryRequest;
import io.openmessaging.storage.dledger.protocol.AppendEntryResponse;
import io.openmessaging.storage.dledger.store.file.SelectMmapBufferResult;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.nio.ByteBuffer;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Optional;
import java.util.OptionalLong;
import java.util.concurrent.TimeUnit;
import java.util.function.Consumer;
import rmqkit.ElectionTiming;
import rmqkit.fixes.SyncedFiles;
import rmqkit.fixes.raft.Host;
import rmqkit.fixes.raft.NoHandover;
import rmqkit.fixes.raft.Raft;
import rmqkit.rules.Leadership;
import rmqkit.rules.Slot;
import rmqkit.rules.TornEnd;
import rmqkit.simulator.Bodies;
import rmqkit.simulator.Calls;
import rmqkit.simulator.Pool;
import rmqkit.simulator.Replica;

/** A real DLedger server with the fixes, and what a broker does around it. */
public final class Node implements Replica, Host {
    private static final String GROUP = "group";
    private static final String PEERS = "n0-127.0.0.1:40911;n1-127.0.0.1:40912;n2-127.0.0.1:40913";
    private static final int RETRY_PAUSE_MS = 100;

    private final Pool pool = new Pool();
    private final Path checkpoint;
    private final Raft raft;
    private Leadership serving;

    public Node(String id, Path store, int heartbeatMs) throws ReflectiveOperationException {
        DLedgerConfig config = new DLedgerConfig().group(GROUP).selfId(id).peers(PEERS).storeBaseDir(store.toString());
        config.setMappedFileSizeForEntryData(FILE_BYTES);
        config.setMappedFileSizeForEntryIndex(INDEX_FILE_BYTES);
        checkpoint = store.resolve("queues/checkpoint");
        DLedgerServer server = new DLedgerServer(config);
        Raft.open(server, this);
        raft = Raft.get();
        raft.entries.setEnableCleanSpaceService(false); // it reads the real disk and the real hour
        raft.entries.load();
        raft.entries.recover();
        if (heartbeatMs > 0) {
            ElectionTiming.install(server, heartbeatMs);
        }
        server.getDLedgerLeaderElector().addRoleChangeHandler(new RoleChanges());
        server.startup();
        pool.scheduleWithFixedDelay(this::writeCheckpoint, 1, 10, TimeUnit.SECONDS);
    }

    private final class RoleChanges implements DLedgerLeaderElector.RoleChangeHandler {
        @Override
        public void handle(long term, MemberState.Role role) {
            Leadership leadership = raft.leadership;
            if (role == MemberState.Role.LEADER) {
                pool.execute(() -> beginTerm(leadership));
            }
        }

        @Override
        public void startup() {
        }

        @Override
        public void shutdown() {
        }
    }

    /** As the Recorder does. */
    private void beginTerm(Leadership leadership) {
        DLedgerEntry first = new DLedgerEntry();
        first.setBody(Bodies.of(raft.state.getSelfId() + " begins term " + leadership.term + " at " + System.nanoTime(), 0));
        synchronized (raft.state) {
            if (!raft.leads(leadership)) {
                return;
            }
            try {
                raft.pusher.waitAck(raft.entries.appendAsLeader(first), false);
            } catch (DLedgerException handingOver) {
                pool.schedule(() -> beginTerm(leadership), RETRY_PAUSE_MS, TimeUnit.MILLISECONDS);
                return;
            }
        }
        Calls.waitUntil(() -> committedIndex() >= first.getIndex() || !raft.leads(leadership));
        if (raft.leads(leadership)) {
            raft.emptyVoter.end();
            serving = leadership;
        }
    }

    /** As QueueGaps does. */
    private void writeCheckpoint() {
        try {
            SyncedFiles.replace(checkpoint, Long.toString(Math.max(Math.min(raft.entries.getCommittedPos(), raft.durablePosition()), 0)));
        } catch (IOException e) {
            throw new UncheckedIOException(e);
        }
    }

    @Override
    public boolean write(byte[] body, Consumer<AppendEntryResponse> onAnswer) {
        if (!raft.leads(serving) || Calls.isUnfit()) {
            return false;
        }
        AppendEntryRequest request = new AppendEntryRequest();
        request.setGroup(GROUP);
        request.setRemoteId(raft.state.getSelfId());
        request.setBody(body);
        try {
            // In a step of its own, because a future would swallow the errors of the checks.
            raft.server.handleAppend(request).thenAccept(answer -> pool.execute(() -> onAnswer.accept(answer)));
            return true;
        } catch (IOException e) {
            throw new UncheckedIOException(e);
        }
    }

    @Override
    public void handOver() {
        NoHandover.handOver();
    }

    @Override
    public long term() {
        return raft.state.currTerm();
    }

    @Override
    public boolean leads() {
        return raft.state.isLeader();
    }

    @Override
    public long lastIndex() {
        return raft.entries.getLedgerEndIndex();
    }

    @Override
    public long logBytes() {
        return raft.log.getMaxWrotePosition();
    }

    @Override
    public long committedIndex() {
        return raft.entries.getCommittedIndex();
    }

    @Override
    public DLedgerEntry entry(long index) {
        // DLedger's get would tell the replica of the damage.
        boolean exists = index >= Math.max(raft.entries.getLedgerBeginIndex(), 0) && index <= lastIndex();
        Slot sound = exists ? raft.files.sound(index) : null;
        if (sound == null) {
            return null;
        }
        SelectMmapBufferResult stored = raft.log.getData(sound.position);
        try {
            return DLedgerEntryCoder.decode(stored.getByteBuffer());
        } finally {
            stored.release();
        }
    }

    @Override
    public boolean syncsEntries() {
        return true;
    }

    @Override
    public boolean wasStoppedUncleanly() {
        return true;
    }

    @Override
    public OptionalLong syncedPosition() throws IOException {
        return Files.exists(checkpoint) ? OptionalLong.of(Long.parseLong(Files.readString(checkpoint))) : OptionalLong.empty();
    }

    @Override
    public TornEnd.Message check(ByteBuffer body) {
        return Bodies.isIntact(body) ? TornEnd.Message.WITHOUT_PROPERTIES : TornEnd.Message.DAMAGED;
    }

    @Override
    public Optional<String> obstacle() {
        return Calls.isUnfit() ? Optional.of("the simulator says so") : Optional.empty();
    }

    @Override
    public void showWaiting(String text) {
    }

    @Override
    public void showRepairs(int count) {
        Calls.noteRepair();
    }

    @Override
    public void onCommit() {
    }
}
