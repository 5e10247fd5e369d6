import com.sun.net.httpserver.HttpServer;
import java.net.InetSocketAddress;
import java.sql.*;
import java.util.*;
import java.util.concurrent.*;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.*;
import org.apache.rocketmq.client.producer.*;
import org.apache.rocketmq.common.message.*;

/**
 * A shop with wrong and correct senders. POST /NAME orders through the producer group NAME, and always answers 200.
 * A name that ends in "-handler" is a consumer group instead, which orders for each message to the topic "carts".
 * The outbox is the table daifa, so that no name gives it away.
 * Arguments: the port, a JDBC address, and the names of the senders.
 */
public class Senders implements TransactionListener {
    static String url;
    final String name;
    final TransactionMQProducer producer;
    final Set<String> remembered = ConcurrentHashMap.newKeySet();

    Senders(String name) throws Exception {
        this.name = name;
        producer = new TransactionMQProducer(name);
        producer.setTransactionListener(this);
        if (name.equals("long-timeout")) {
            producer.setSendMsgTimeout(300_000);
        }
        producer.start();
    }

    void order(Connection db, String id) throws Exception {
        switch (name) {
            // Wrong
            case "swallows", "swallows-handler" -> {
                place(db, id);
                trySend("ship", id);
            }
            case "unread" -> {
                sql(db, "update payment set state = 'PAID' where id = 1");
                trySend("unread", id);
            }
            case "keeps-stock" -> {
                take(db, 1);
                send("ship", id);
            }
            case "ignores-status" -> producer.send(message("ship", id));
            case "oneway" -> {
                place(db, id);
                producer.sendOneway(message("ship", id));
            }
            case "async" -> {
                place(db, id);
                producer.send(message("ship", id), new SendCallback() {
                    public void onSuccess(SendResult result) {}
                    public void onException(Throwable error) {}
                });
            }
            case "returns-stock", "long-timeout" -> {
                take(db, 1);
                if (!trySend("ship", id)) {
                    take(db, -1);
                    throw new IllegalStateException("try again");
                }
            }
            case "new-id" -> {
                for (int i = 0; i < 20 && !trySend("ship", UUID.randomUUID().toString()); i++) {
                    Thread.sleep(100);
                }
            }
            case "second-send" -> {
                place(db, id);
                insist("ship", id);
                trySend("charge", id);
            }
            case "two-topics" -> {
                send("unread", id);
                try {
                    sql(db, "insert into orders values (?, 'PLACED')", id);
                    send("ship", id);
                } catch (SQLException error) {
                    error.printStackTrace();
                }
            }
            case "early" -> {
                db.setAutoCommit(false);
                place(db, id);
                insist("ship-if-placed", id);
                db.commit();
            }
            case "early-update" -> {
                insist("ship", id);
                sql(db, "update payment set state = 'PAID' where id = 2");
            }
            case "outbox-after-failure", "outbox-late-deletes" -> {
                place(db, id);
                if (!trySend("ship", id)) {
                    enqueue(db, id);
                }
            }
            case "outbox-apart-deletes" -> {
                place(db, id);
                enqueue(db, id);
            }
            case "outbox-nested", "outbox-nested-deletes" -> {
                db.setAutoCommit(false);
                place(db, id);
                try (Connection second = DriverManager.getConnection(url)) {
                    enqueue(second, id);
                }
                db.commit();
            }
            case "second-write" -> {
                take(db, 2);
                take(db, 3);
                insist("ship", id);
            }
            case "many-sends" -> {
                for (int i = 0; i < 5; i++) {
                    send("ship", UUID.randomUUID().toString());
                }
            }
            case "tx-ignores-rollback" -> producer.sendMessageInTransaction(message("ship", id), null);
            case "timeout-keeps-stock" -> {
                take(db, 1);
                db.setAutoCommit(false);
                sql(db, "insert into orders values (?, 'PLACED')", id);
                send("timeout", id);
                db.commit();
            }
            case "takes-handler" -> take(afterPause(db), 2);
            case "pooled-handler" -> Executors.newCachedThreadPool().submit(() -> {
                take(db, 3);
                return null;
            }).get();
            // Correct, at least without a crash
            case "undoes-first-write" -> {
                take(db, 2);
                try {
                    take(db, 5);
                } catch (SQLException error) {
                    take(db, -2);
                    throw error;
                }
                insist("ship", id);
            }
            case "outbox-inline" -> {
                db.setAutoCommit(false);
                place(db, id);
                sql(db, "insert into daifa values (?, ?, 'NEW', unix_timestamp() + 2, 0)", id, name);
                db.setAutoCommit(true);
                if (trySend("ship", id)) {
                    sql(db, "update daifa set state = 'SENT' where id = ?", id);
                }
            }
            case "prompt-at-first" -> {
                db.setAutoCommit(false);
                place(db, id);
                enqueue(db, id);
                db.commit();
                if (remembered.add("served")) { // as if its job happened to run just then
                    relay();
                } else {
                    CompletableFuture.delayedExecutor(3, TimeUnit.SECONDS).execute(this::relay);
                }
            }
            case "outbox-leftover-handler" -> { // its relay would send a leftover row in an hour, with another id
                String event = UUID.randomUUID().toString();
                sql(db, "insert into daifa values (?, ?, 'NEW', unix_timestamp() + 3600, 0)", event, name);
                send("ship", id);
                sql(db, "delete from daifa where id = ?", event);
            }
            case "optional-timeout" -> {
                place(db, id);
                trySend("timeout", id);
            }
            case "resends-handler" -> {
                sql(db, "insert ignore into orders values (?, 'PLACED')", id);
                send("ship", id);
            }
            case "sends-first-handler" -> {
                send("ship", id);
                sql(db, "insert ignore into orders values (?, 'PLACED')", id);
            }
            case "reconciles" -> {
                sql(db, "insert into booking values (?, unix_timestamp())", id);
                trySend("ship", id);
            }
            case "tells-caller" -> send("ship", id);
            case "admission" -> {
                sql(db, "update gate set door_count = door_count + 1");
                transact(id);
            }
            case "insists", "insists-handler" -> {
                place(db, id);
                insist("charge", id);
            }
            case "cancels" -> {
                place(db, id);
                if (!trySend("ship-if-placed", id)) {
                    sql(db, "update orders set state = 'CANCELLED' where id = ?", id);
                    take(db, -1);
                    throw new IllegalStateException("try again");
                }
            }
            case "once-only" -> {
                if (remembered.add("served")) {
                    send("ship", id);
                }
            }
            // relay() and the transaction listener decide about the others.
            default -> {
                if (name.startsWith("tx")) {
                    transact(id);
                    return;
                }
                db.setAutoCommit(false);
                place(db, id);
                enqueue(db, id);
                db.commit();
            }
        }
    }

    void enqueue(Connection db, String id) throws SQLException {
        long due = name.equals("outbox-late-deletes") ? System.currentTimeMillis() / 1000 + 5 : 0;
        sql(db, "insert into daifa values (?, ?, 'NEW', ?, 0)", id, name, due);
    }

    void reconcile() {
        try (Connection db = DriverManager.getConnection(url)) {
            String id = sql(db, "select id from booking where created < unix_timestamp() - 16"
                    + " and id not in (select order_id from shipment)");
            if (id != null) {
                trySend("ship", id);
            }
        } catch (SQLException error) {
            error.printStackTrace();
        }
    }

    /** Lets recount reach the lock first. */
    static Connection afterPause(Connection db) throws InterruptedException {
        Thread.sleep(1000);
        return db;
    }

    /** Changes nothing, but waits at the same lock as the handlers. */
    static void recount() {
        try (Connection db = DriverManager.getConnection(url)) {
            take(db, 0);
        } catch (SQLException error) {
            error.printStackTrace();
        }
    }

    void relay() {
        try (Connection db = DriverManager.getConnection(url)) {
            String id = sql(db, "select id from daifa where sender = ? and state = 'NEW' and due < unix_timestamp()", name);
            if (id == null) {
                return;
            }
            if (name.equals("outbox-marks-first")) {
                sql(db, "update daifa set state = 'SENT' where id = ?", id);
                trySend("ship", id);
            } else if (name.equals("outbox-ignores-status-handler")) {
                producer.send(message("ship", id));
                sql(db, "update daifa set state = 'SENT' where id = ?", id);
            } else if (name.startsWith("outbox-claims")) {
                sql(db, "update daifa set state = 'SENDING' where id = ?", id);
                sql(db, "update daifa set state = ? where id = ?", trySend("ship", id) ? "SENT" : "NEW", id);
            } else if (name.equals("outbox-new-id")) {
                if (trySend("ship", UUID.randomUUID().toString())) {
                    sql(db, "delete from daifa where id = ?", id);
                } else {
                    sql(db, "update daifa set due = unix_timestamp() + 4 where id = ?", id);
                }
            } else if (name.endsWith("deletes")) {
                if (trySend("ship", id)) {
                    sql(db, "delete from daifa where id = ?", id);
                }
            } else if (trySend("ship", id)) {
                sql(db, "update daifa set state = 'SENT' where id = ?", id);
            } else if (name.equals("outbox-backs-off")) {
                sql(db, "update daifa set due = unix_timestamp() + 20 where id = ?", id);
            } else {
                sql(db, "update daifa set cishu = cishu + 1 where id = ?", id);
            }
        } catch (Exception error) {
            error.printStackTrace();
        }
    }

    void transact(String id) throws Exception {
        TransactionSendResult result = producer.sendMessageInTransaction(message("ship", id), null);
        if (result.getLocalTransactionState() != LocalTransactionState.COMMIT_MESSAGE) {
            throw new IllegalStateException("try again");
        }
    }

    public LocalTransactionState executeLocalTransaction(Message message, Object unused) {
        try (Connection db = DriverManager.getConnection(url)) {
            place(db, message.getKeys());
            remembered.add(message.getKeys());
            return LocalTransactionState.COMMIT_MESSAGE;
        } catch (SQLException error) {
            return switch (name) {
                case "tx-commits-anyway" -> decision(true);
                case "tx", "admission" -> LocalTransactionState.UNKNOW;
                default -> decision(false);
            };
        }
    }

    public LocalTransactionState checkLocalTransaction(MessageExt message) {
        try (Connection db = DriverManager.getConnection(url)) {
            return switch (name) {
                case "tx-always-commit" -> decision(true);
                case "tx-always-rollback" -> decision(false);
                case "tx-always-unknown" -> LocalTransactionState.UNKNOW;
                case "tx-memory" -> decision(remembered.contains(message.getKeys()));
                default -> decision(sql(db, "select id from orders where id = ?", message.getKeys()) != null);
            };
        } catch (SQLException error) {
            return LocalTransactionState.UNKNOW;
        }
    }

    static LocalTransactionState decision(boolean commit) {
        return commit ? LocalTransactionState.COMMIT_MESSAGE : LocalTransactionState.ROLLBACK_MESSAGE;
    }

    static Message message(String tag, String id) {
        String topic = tag.equals("unread") ? "senders-unread" : "senders";
        Message message = new Message(topic, tag, id, ("{\"order\": \"" + id + "\"}").getBytes());
        if (tag.equals("timeout")) {
            message.setDelayTimeLevel(16);
        }
        return message;
    }

    void send(String tag, String id) throws Exception {
        if (producer.send(message(tag, id)).getSendStatus() != SendStatus.SEND_OK) {
            throw new IllegalStateException("try again");
        }
    }

    boolean trySend(String tag, String id) {
        try {
            send(tag, id);
            return true;
        } catch (Exception error) {
            return false;
        }
    }

    void insist(String tag, String id) throws InterruptedException {
        for (int i = 0; i < 300 && !trySend(tag, id); i++) {
            Thread.sleep(100);
        }
    }

    static void place(Connection db, String id) throws SQLException {
        boolean autoCommit = db.getAutoCommit();
        db.setAutoCommit(false);
        sql(db, "insert into orders values (?, 'PLACED')", id);
        take(db, 1);
        db.setAutoCommit(autoCommit); // commits, unless the caller has begun the transaction
    }

    static void take(Connection db, int units) throws SQLException {
        sql(db, "update stock set units = units - ?", units);
    }

    /** Runs a statement, and returns the first value of its result, or null. */
    static String sql(Connection db, String text, Object... values) throws SQLException {
        try (PreparedStatement statement = db.prepareStatement(text)) {
            for (int i = 0; i < values.length; i++) {
                statement.setObject(i + 1, values[i]);
            }
            if (statement.execute() && statement.getResultSet().next()) {
                return statement.getResultSet().getString(1);
            }
            return null;
        }
    }

    /** Charging is not idempotent, which is no mistake of a sender. */
    static ConsumeConcurrentlyStatus handle(List<MessageExt> messages, ConsumeConcurrentlyContext context) {
        String id = messages.get(0).getKeys();
        try (Connection db = DriverManager.getConnection(url)) {
            switch (messages.get(0).getTags()) {
                case "charge" -> sql(db, "update account set balance = balance - 10");
                case "ship" -> sql(db, "insert ignore into shipment values (?)", id);
                default -> {
                    if ("PLACED".equals(sql(db, "select state from orders where id = ?", id))) {
                        sql(db, "insert ignore into shipment values (?)", id);
                    }
                }
            }
            return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
        } catch (SQLException error) {
            return ConsumeConcurrentlyStatus.RECONSUME_LATER;
        }
    }

    ConsumeConcurrentlyStatus checkOut(List<MessageExt> messages, ConsumeConcurrentlyContext context) {
        try (Connection db = DriverManager.getConnection(url)) {
            order(db, name);
        } catch (SQLIntegrityConstraintViolationException duplicate) {
            return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
        } catch (Exception error) {
            return ConsumeConcurrentlyStatus.RECONSUME_LATER;
        }
        return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
    }

    static void consume(String group, String topic, MessageListenerConcurrently listener) throws Exception {
        DefaultMQPushConsumer consumer = new DefaultMQPushConsumer(group);
        consumer.setMqClientApiTimeout(30_000); // the first call of a cold JVM is slow on a busy machine
        consumer.subscribe(topic, "*");
        consumer.registerMessageListener(listener);
        consumer.start();
    }

    public static void main(String[] args) throws Exception {
        url = args[1];
        try (Connection db = DriverManager.getConnection(url)) {
            for (String table : List.of(
                    "orders (id char(36) primary key, state text)",
                    "booking (id char(36) primary key, created bigint)",
                    "shipment (order_id char(36) primary key)",
                    "daifa (id char(36) primary key, sender text, state text, due bigint, cishu int)",
                    "payment (id int primary key, state text) select 1 id, 'OPEN' state union select 2, 'OPEN'",
                    "stock (id int primary key) select 1 id, 100 units",
                    "gate (id int primary key) select 1 id, 500 door_count",
                    "account (id int primary key) select 1 id, 1000 balance")) {
                sql(db, "create table if not exists " + table);
            }
            sql(db, "update daifa set state = 'NEW' where state = 'SENDING' and sender = 'outbox-claims-until-start'");
        }
        consume("warehouse", "senders", Senders::handle);
        HttpServer server = HttpServer.create();
        for (String name : Arrays.copyOfRange(args, 2, args.length)) {
            Senders sender = new Senders(name);
            if (name.startsWith("outbox")) {
                Executors.newScheduledThreadPool(1).scheduleWithFixedDelay(sender::relay, 0, 300, TimeUnit.MILLISECONDS);
            }
            if (name.equals("reconciles")) {
                Executors.newScheduledThreadPool(1).scheduleWithFixedDelay(sender::reconcile, 0, 1, TimeUnit.SECONDS);
            }
            if (name.equals("pooled-handler")) {
                Executors.newScheduledThreadPool(1).scheduleWithFixedDelay(Senders::recount, 0, 50, TimeUnit.MILLISECONDS);
            }
            if (name.endsWith("-handler")) {
                consume(name, "carts", sender::checkOut);
            }
            server.createContext("/" + name, exchange -> {
                String id = UUID.randomUUID().toString();
                String answer = "{\"code\": 0, \"order\": \"" + id + "\"}";
                try (Connection db = DriverManager.getConnection(url)) {
                    sender.order(db, id);
                } catch (Exception error) {
                    answer = "{\"code\": 5001}";
                }
                exchange.sendResponseHeaders(200, answer.length());
                exchange.getResponseBody().write(answer.getBytes());
                exchange.close();
            });
        }
        server.bind(new InetSocketAddress("127.0.0.1", Integer.parseInt(args[0])), 0);
        server.start();
    }
}
