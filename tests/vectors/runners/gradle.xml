<?xml version="1.0" encoding="UTF-8"?>
<testsuite name="shop.BillingTest" tests="5" skipped="1" failures="3" errors="0" timestamp="2026-12-29T12:21:27.285Z" time="7.395">
  <properties/>
  <testcase name="bills()" classname="shop.BillingTest" time="3.032"/>
  <testcase name="places()" classname="shop.BillingTest" time="1.051">
    <failure message="java.lang.IllegalStateException: no order" type="java.lang.IllegalStateException">java.lang.IllegalStateException: no order
	at shop.BillingTest.places(BillingTest.java:6)
	at java.base/java.lang.reflect.Method.invoke(Method.java:569)
Caused by: java.io.IOException: CODE: 2
broker busy
	... 4 more
</failure>
  </testcase>
  <testcase name="[1] a" classname="shop.BillingTest" time="0.098">
    <failure message="org.opentest4j.AssertionFailedError: expected: &lt;1&gt; but was: &lt;2&gt;" type="org.opentest4j.AssertionFailedError">org.opentest4j.AssertionFailedError: expected: &lt;1&gt; but was: &lt;2&gt;
	at org.junit.jupiter.api.AssertionFailureBuilder.build(AssertionFailureBuilder.java:151)
	at org.junit.jupiter.api.AssertionFailureBuilder.buildAndThrow(AssertionFailureBuilder.java:132)
</failure>
  </testcase>
  <testcase name="[1] a" classname="shop.BillingTest" time="0.013">
    <failure message="org.opentest4j.AssertionFailedError: expected: &lt;1&gt; but was: &lt;3&gt;" type="org.opentest4j.AssertionFailedError">org.opentest4j.AssertionFailedError: expected: &lt;1&gt; but was: &lt;3&gt;
	at org.junit.jupiter.api.AssertionFailureBuilder.build(AssertionFailureBuilder.java:151)
	at org.junit.jupiter.api.AssertionFailureBuilder.buildAndThrow(AssertionFailureBuilder.java:132)
</failure>
  </testcase>
  <testcase name="skips()" classname="shop.BillingTest" time="2.015">
    <skipped message="org.opentest4j.TestAbortedException: Assumption failed: assumption is not true" type="org.opentest4j.TestAbortedException">org.opentest4j.TestAbortedException: Assumption failed: assumption is not true
	at org.junit.jupiter.api.Assumptions.throwAssumptionFailed(Assumptions.java:316)
	at org.junit.jupiter.api.Assumptions.assumeTrue(Assumptions.java:115)
</skipped>
  </testcase>
  <system-out><![CDATA[PLACES 1798546891371
]]></system-out>
  <system-err><![CDATA[]]></system-err>
</testsuite>
