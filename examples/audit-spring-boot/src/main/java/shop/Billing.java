package shop;

import org.apache.rocketmq.spring.annotation.RocketMQMessageListener;
import org.apache.rocketmq.spring.core.RocketMQListener;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.stereotype.Component;
import org.springframework.transaction.support.TransactionTemplate;

@Component
@RocketMQMessageListener(consumerGroup = "billing", topic = "orders")
class Billing implements RocketMQListener<String> {
    private final JdbcTemplate sql;
    private final TransactionTemplate transaction;
    private final boolean fixed;

    Billing(JdbcTemplate sql, TransactionTemplate transaction, @Value("${fixed}") boolean fixed) {
        this.sql = sql;
        this.transaction = transaction;
        this.fixed = fixed;
    }

    @Override
    public void onMessage(String order) {
        transaction.executeWithoutResult(status -> {
            if (markAsPaid(order)) {
                sql.update("UPDATE account SET balance = balance - 10 WHERE id = 1");
            }
        });
    }

    /** Returns whether the order was unpaid. */
    private boolean markAsPaid(String order) {
        if (fixed) {
            return sql.update("UPDATE orders SET status = 'paid' WHERE id = ? AND status = 'new'", order) == 1;
        }
        // Mistake: two deliveries that arrive at the same time both read "new", even in a transaction.
        String status = sql.queryForObject("SELECT status FROM orders WHERE id = ?", String.class, order);
        sql.update("UPDATE orders SET status = 'paid' WHERE id = ?", order);
        return "new".equals(status);
    }
}
