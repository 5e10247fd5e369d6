<?xml version="1.0" encoding="UTF-8"?>
<testsuite version="3.0" name="shop.BillingTest" time="7.966" tests="5" errors="1" skipped="1" failures="2">
  <testcase name="bills" classname="shop.BillingTest" time="3.179"/>
  <testcase name="places" classname="shop.BillingTest" time="1.107">
    <error message="no order" type="java.lang.IllegalStateException"><![CDATA[java.lang.IllegalStateException: no order
	at shop.BillingTest.places(BillingTest.java:6)
	at java.base/java.lang.reflect.Method.invoke(Method.java:569)
Caused by: java.io.IOException: CODE: 2
broker busy
	... 4 more
]]></error>
    <system-out><![CDATA[PLACES 1798546709185
]]></system-out>
  </testcase>
  <testcase name="refunds(String)[1]" classname="shop.BillingTest" time="0.078">
    <failure message="expected: &lt;1&gt; but was: &lt;2&gt;" type="org.opentest4j.AssertionFailedError"><![CDATA[org.opentest4j.AssertionFailedError: expected: <1> but was: <2>
	at org.junit.jupiter.api.AssertionFailureBuilder.build(AssertionFailureBuilder.java:151)
	at org.junit.jupiter.api.AssertionFailureBuilder.buildAndThrow(AssertionFailureBuilder.java:132)
]]></failure>
  </testcase>
  <testcase name="ships(String)[1]" classname="shop.BillingTest" time="0.021">
    <failure message="expected: &lt;1&gt; but was: &lt;3&gt;" type="org.opentest4j.AssertionFailedError"><![CDATA[org.opentest4j.AssertionFailedError: expected: <1> but was: <3>
	at org.junit.jupiter.api.AssertionFailureBuilder.build(AssertionFailureBuilder.java:151)
	at org.junit.jupiter.api.AssertionFailureBuilder.buildAndThrow(AssertionFailureBuilder.java:132)
]]></failure>
  </testcase>
  <testcase name="skips" classname="shop.BillingTest" time="0.0">
    <skipped type="org.opentest4j.TestAbortedException"><![CDATA[org.opentest4j.TestAbortedException: Assumption failed: assumption is not true
	at org.junit.jupiter.api.Assumptions.throwAssumptionFailed(Assumptions.java:316)
	at org.junit.jupiter.api.Assumptions.assumeTrue(Assumptions.java:115)
]]></skipped>
  </testcase>
</testsuite>