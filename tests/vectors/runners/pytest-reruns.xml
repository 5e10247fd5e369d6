<?xml version="1.0" encoding="utf-8"?><testsuites name="pytest tests"><testsuite name="pytest" errors="0" failures="1" skipped="0" tests="3" time="1.937" timestamp="2027-01-01T10:02:42.291745+00:00" hostname="vm"><testcase classname="test_x" name="test_a" time="0.010" /><testcase classname="test_x" name="test_a" time="0.001" /><testcase classname="test_x" name="test_a" time="0.001" /><testcase classname="test_x" name="test_b" time="0.010" /><testcase classname="test_x" name="test_b" time="0.001" /><testcase classname="test_x" name="test_b" time="0.001"><failure message="assert 0">def test_b():
&gt;     assert 0
E     assert 0

test_x.py:6: AssertionError</failure></testcase><testcase classname="test_x" name="test_c" time="0.149" /></testsuite></testsuites>