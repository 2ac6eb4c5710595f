// Kafka's validator of unsigned tokens, which also requires two SASL extensions.

import java.util.Map;
import javax.security.auth.callback.*;
import org.apache.kafka.common.security.oauthbearer.OAuthBearerExtensionsValidatorCallback;
import org.apache.kafka.common.security.oauthbearer.internals.unsecured.*;

public class Extensions extends OAuthBearerUnsecuredValidatorCallbackHandler {
    static final Map<String, String> REQUIRED =
        Map.of("logicalCluster", "lkc-1", "identityPoolId", "pool-2");

    @Override
    public void handle(Callback[] callbacks) throws UnsupportedCallbackException {
        if (!(callbacks[0] instanceof OAuthBearerExtensionsValidatorCallback extensions)) {
            super.handle(callbacks);
            return;
        }
        REQUIRED.forEach((name, value) -> {
            if (value.equals(extensions.inputExtensions().map().get(name))) extensions.valid(name);
            else extensions.error(name, "is wrong or missing");
        });
    }
}
