package rmqkit.fixes.store;

import net.bytebuddy.asm.Advice;
import rmqkit.fixes.Patch;
import rmqkit.rules.MessageLimits;

/** A part of TornEntry: a message ends with text, which tells it from a sector that was never written. */
public final class MessageEnds {
    @Patch(type = Patch.ROCKETMQ + "common.message.MessageDecoder", method = "messageProperties2String")
    static class EndWithText {
        @Advice.OnMethodExit
        static void exit(@Advice.Return(readOnly = false) String properties) {
            properties = MessageLimits.endWithText(properties);
        }
    }
}
