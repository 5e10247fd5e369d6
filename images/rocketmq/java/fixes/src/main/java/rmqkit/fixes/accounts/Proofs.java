package rmqkit.fixes.accounts;

import java.nio.charset.StandardCharsets;
import java.security.MessageDigest;
import java.util.Arrays;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import java.util.function.Supplier;
import java.util.stream.Collectors;
import org.apache.rocketmq.acl.common.AclUtils;
import org.apache.rocketmq.remoting.protocol.RemotingCommand;

/**
 * Shows that a request comes from a broker. It has a proof for each administrator's key, so two brokers accept each other as
 * long as they have one such key in common.
 */
final class Proofs {
    private static final String MEMBERSHIP = "rmqkitMember";
    private static final String SIGNATURE = "rmqkitSignature";

    private final List<String> keys;
    private final String ofMembership;

    Proofs(List<String> secretKeys) {
        // With the secret keys themselves, a proof would also be an administrator's signature of the same bytes.
        byte[] purpose = "the key of rmqkit's brokers".getBytes(StandardCharsets.UTF_8);
        keys = secretKeys.stream().map(key -> AclUtils.calSignature(purpose, key)).collect(Collectors.toList());
        ofMembership = of(MEMBERSHIP.getBytes(StandardCharsets.UTF_8));
    }

    /** For a Raft port, whose address is in this broker's own configuration. It is the same for all requests, and costs nothing. */
    void addMembership(RemotingCommand request) {
        request.addExtField(MEMBERSHIP, ofMembership);
    }

    boolean takeMembership(RemotingCommand request) {
        return take(request, MEMBERSHIP, () -> ofMembership);
    }

    /** For a port for clients. Anybody can give a NameServer a false address, so this proof fits no other request. */
    void addSignature(RemotingCommand request) {
        request.makeCustomHeaderToNet();
        request.addExtField(SIGNATURE, signatureOf(request));
    }

    boolean takeSignature(RemotingCommand request) {
        return take(request, SIGNATURE, () -> signatureOf(request));
    }

    private String signatureOf(RemotingCommand request) {
        Map<String, String> fields = request.getExtFields() == null ? Collections.emptyMap() : request.getExtFields();
        String header = request.getCode() + " " + new TreeMap<>(fields);
        return of(AclUtils.combineBytes(header.getBytes(StandardCharsets.UTF_8), request.getBody()));
    }

    private String of(byte[] claim) {
        return keys.stream().map(key -> AclUtils.calSignature(claim, key)).collect(Collectors.joining(","));
    }

    /** Removes the proofs, because RocketMQ logs a request that fails. */
    private boolean take(RemotingCommand request, String field, Supplier<String> expected) {
        String given = request.getExtFields() == null ? null : request.getExtFields().remove(field);
        if (given == null || keys.isEmpty()) {
            return false;
        }
        String[] own = expected.get().split(",", -1);
        return Arrays.stream(given.split(",", -1)).anyMatch(proof -> Arrays.stream(own).anyMatch(each -> areEqual(each, proof)));
    }

    private static boolean areEqual(String one, String other) {
        return MessageDigest.isEqual(one.getBytes(StandardCharsets.UTF_8), other.getBytes(StandardCharsets.UTF_8));
    }
}
