package rmqkit.fixes;

import static com.tngtech.archunit.core.domain.JavaMember.Predicates.declaredIn;
import static com.tngtech.archunit.core.domain.JavaModifier.PUBLIC;
import static com.tngtech.archunit.core.domain.properties.HasModifiers.Predicates.modifier;
import static com.tngtech.archunit.core.domain.properties.HasName.Predicates.name;
import static com.tngtech.archunit.lang.syntax.ArchRuleDefinition.classes;
import static com.tngtech.archunit.lang.syntax.ArchRuleDefinition.fields;
import static com.tngtech.archunit.lang.syntax.ArchRuleDefinition.methods;
import static com.tngtech.archunit.lang.syntax.ArchRuleDefinition.noClasses;
import static com.tngtech.archunit.library.dependencies.SlicesRuleDefinition.slices;

import com.tngtech.archunit.core.domain.JavaClasses;
import com.tngtech.archunit.core.domain.JavaMember;
import com.tngtech.archunit.core.importer.ClassFileImporter;
import com.tngtech.archunit.core.importer.ImportOption;
import org.junit.jupiter.api.Test;

/** The rules of "Add a fix" in CONTRIBUTING.md that the Weaver does not check. */
class StructureTest {
    private static final JavaClasses FIXES =
        new ClassFileImporter().withImportOption(new ImportOption.DoNotIncludeTests()).importPackages("rmqkit.fixes");

    @Test
    void raftKnowsOnlyDLedger() {
        classes().that().resideInAPackage("rmqkit.fixes.raft")
            .should().onlyDependOnClassesThat().resideInAnyPackage(
                "java..", "net.bytebuddy..", "org.slf4j", "rmqkit.fixes", "rmqkit.fixes.raft", "rmqkit.rules",
                "io.openmessaging.storage.dledger..", "org.apache.rocketmq.remoting..", "io.netty..")
            .check(FIXES);
    }

    @Test
    void subjectsFormNoCycle() {
        slices().matching("rmqkit.fixes.(*)").should().beFreeOfCycles().check(FIXES);
    }

    @Test
    void onlyTheObjectOfASubjectIsGlobal() {
        fields().that().areStatic().and().doNotHaveName("current").should().beFinal().check(FIXES);
    }

    /** It runs inside RocketMQ's classes. Anything else would fail only when a broker reaches it. */
    @Test
    void adviceUsesOnlyWhatIsPublic() {
        classes().that().areAnnotatedWith(Patch.class)
            .should().onlyAccessMembersThat(modifier(PUBLIC).<JavaMember>forSubtype().and(declaredIn(modifier(PUBLIC))))
            .check(FIXES);
    }

    @Test
    void theBuildSeesEveryReflectedName() {
        noClasses().that().doNotBelongToAnyOf(Hidden.class)
            .should().dependOnClassesThat().haveNameMatching("java\\.lang\\.reflect\\..*|rmqkit\\.Internals")
            .check(FIXES);
        fields().that().haveRawType(Hidden.class).should().beStatic().check(FIXES);
        methods().that().areDeclaredIn(Hidden.class).and().haveNameMatching("field|method")
            .should().onlyBeCalled().byCodeUnitsThat(name("<clinit>"))
            .check(FIXES);
    }
}
