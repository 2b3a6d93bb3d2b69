"""Fingerprints of Java, .NET, Node, Go and Ruby stack traces."""

import re

import pytest

from tests.support.error_texts import get_fingerprint, get_hash

JAVA = """Exception in thread "main" java.lang.RuntimeException: Charge failed
\tat com.shop.Billing.charge(Billing.java:5)
\tat com.shop.Billing.main(Billing.java:6)
\tSuppressed: java.lang.IllegalStateException: rollback failed
\t\tat com.shop.Ledger.close(Ledger.java:9)
Caused by: java.lang.NumberFormatException: For input string: "12x"
\tat java.base/java.lang.NumberFormatException.forInputString(NumberFormatException.java:67)
\tat java.base/java.lang.Integer.parseInt(Integer.java:668)
\tat java.base/java.lang.Integer.parseInt(Integer.java:786)
\tat com.shop.Billing.amount(Billing.java:4)
\tat com.shop.Billing.lambda$charge$1(Billing.java:5)
\tat java.base/java.lang.Iterable.forEach(Iterable.java:75)
\t... 2 more
\tSuppressed: java.lang.IllegalStateException: close failed
\t\tat com.shop.Billing.lambda$charge$0(Billing.java:5)
\t\t... 9 more
\tCaused by: java.io.IOException: disk
\t\t... 10 more"""
SPRING = """2026-03-01 10:00:00 ERROR [consumer-3] Listener failed
org.springframework.dao.DuplicateKeyException: could not execute statement
\tat org.springframework.jdbc.core.JdbcTemplate.update(JdbcTemplate.java:960) ~[spring-jdbc-6.1.2.jar:6.1.2]
\tat jdk.proxy2/jdk.proxy2.$Proxy142.save(Unknown Source)
\tat com.shop.Orders$$EnhancerBySpringCGLIB$$5f3a.save(<generated>)
\tat app//com.shop.Orders.save(Orders.kt:31) ~[classes/:na]
Caused by: org.postgresql.util.PSQLException: ERROR: duplicate key value
  Detail: Key (id)=(42) already exists.
\tat org.postgresql.jdbc.PgStatement.execute(PgStatement.java:415)
\t... 48 common frames omitted"""
DOTNET = """System.AggregateException: One or more errors occurred. (Charge failed)
 ---> Shop.ChargeException: Charge failed
 ---> System.Net.Sockets.SocketException (111): Connection refused
   at System.Net.Sockets.Socket.Connect(EndPoint remote)
   at Shop.Bank.<>c__DisplayClass2_0.<<PostAsync>b__0>d.MoveNext() in C:\\src\\Bank.cs:line 18
--- End of stack trace from previous location ---
   at Polly.Retry.AsyncRetryEngine.ImplementationAsync[TResult](Func`3 action)
   --- End of inner exception stack trace ---
   at Shop.Billing.<ChargeAsync>d__4.MoveNext() in C:\\src\\Billing.cs:line 42"""
NPGSQL = """Shop.SaveException: Save failed ---> Npgsql.PostgresException (0x80004005): 23505: duplicate key
   at Npgsql.NpgsqlDataReader.NextResult(Boolean async)
   at Shop.Orders.Save(Order order)"""
NODE = """/srv/release-7/billing.js:2
    throw new Error('Charge failed', {cause})
    ^

Error: Charge failed
    at Billing.charge (/srv/release-7/billing.js:2:75)
    ... 2 lines matching cause stack trace ...
    at node:internal/main/run_main_module:28:49 {
  [cause]: Error: ENOENT: no such file or directory, open '/etc/rates.json'
      at Object.openSync (node:fs:573:18)
      at Billing.load (/srv/release-7/billing.js:1:46)
      at /srv/release-7/billing.js:2:43
      at Array.map (<anonymous>)
      at Billing.charge (/srv/release-7/billing.js:2:28)
      at Module.load (node:internal/modules/cjs/loader:1266:32) {
    errno: -2,
    code: 'ENOENT',
    path: '/etc/rates.json'
  }
}

Node.js v20.20.2"""
NODE_BUNDLE = """TypeError: Cannot read properties of undefined (reading 'total')
    at sumBy (/app/node_modules/lodash/lodash.js:16584:11)
    at file:///app/dist/worker.3fa9c1d2.mjs:10:5
    at async Promise.all (index 3)
    at async Worker.run [as handler] (file:///app/dist/worker.3fa9c1d2.mjs:44:3)"""
GO = """panic: runtime error: index out of range [5] with length 3

goroutine 18 [running]:
example.com/shop/billing.(*Service).Charge(0xc000010000, {0x4b2a60?, 0x5})
\t/src/billing/service.go:42 +0x1d
main.consume.func2()
\t/src/main.go:20 +0x25
created by main.consume in goroutine 1
\t/src/main.go:18 +0x66

goroutine 1 [chan receive]:
main.wait()
\t/src/main.go:30 +0x11"""
GO_RECOVERED = """2026/03/01 10:00:00 panic: assignment to entry in nil map
goroutine 7 [running]:
runtime/debug.Stack()
\t/usr/local/go/src/runtime/debug/stack.go:24 +0x5e
main.recoverer.func1()
\t/src/main.go:12 +0x45
panic({0x48b2a0?, 0x4c1f10?})
\t/usr/local/go/src/runtime/panic.go:770 +0x132
example.org/cache.Put(...)
\t/go/pkg/mod/example.org/cache@v1.2.0/cache.go:9
shop/stock.Reserve(...)
\t/src/stock/stock.go:15"""
RUBY = """/app/jobs/charge_job.rb:9:in `rescue in perform': charge failed (Shop::ChargeError)
\tfrom /app/jobs/charge_job.rb:6:in `perform'
/usr/lib/ruby/3.2.0/net/protocol.rb:229:in `rbuf_fill': read timed out (Net::ReadTimeout)
\tfrom /usr/local/bundle/gems/faraday-2.9.0/lib/faraday/connection.rb:280:in `post'
\tfrom /app/lib/bank.rb:14:in `block (2 levels) in charge'
\tfrom <internal:kernel>:90:in `tap'
\tfrom /app/jobs/charge_job.rb:7:in `perform'"""
RAILS = """ActiveRecord::RecordNotFound: Couldn't find Order with 'id'=42
activerecord (7.1.2) lib/active_record/core.rb:253:in 'ActiveRecord::Core::ClassMethods#find'
app/jobs/ship_job.rb:5:in 'ShipJob#perform'"""

TRACES = {
    "java": (JAVA, "NumberFormatException", "com.shop.Billing.amount"),
    "spring": (SPRING, "PSQLException", "com.shop.Orders.save"),
    "dotnet": (DOTNET, "SocketException", "Shop.Bank.PostAsync"),
    "npgsql": (NPGSQL, "PostgresException [23505]", "Shop.Orders.Save"),
    "node": (NODE, "Error [ENOENT]", "billing.js:Billing.load"),
    "node_bundle": (NODE_BUNDLE, "TypeError", "worker.mjs:<anonymous>"),
    "go": (GO, "panic [index out of range]", "example.com/shop/billing.(*Service).Charge"),
    "go_recovered": (GO_RECOVERED, "panic", "shop/stock.Reserve"),
    "ruby": (RUBY, "Net::ReadTimeout", "bank.rb:charge"),
    "rails": (RAILS, "ActiveRecord::RecordNotFound", "ship_job.rb:perform"),
}


@pytest.mark.parametrize("name", TRACES)
def test_title_and_location_describe_root_cause(name):
    text, title, location = TRACES[name]

    fingerprint = get_fingerprint(text)

    assert (fingerprint.title, fingerprint.location) == (title, location)


@pytest.mark.parametrize("name", TRACES)
def test_line_numbers_line_endings_and_move_prefix_are_ignored(name):
    text = TRACES[name][0]
    variants = [re.sub(r":(line )?\d+", r"\g<0>7", text), text.replace("\n", "\r\n"), f"Gave up\nlast error: {text}"]

    assert {get_hash(variant) for variant in variants} == {get_hash(text)}


@pytest.mark.parametrize(
    ("name", "old", "new"),
    [
        ("java", "charge$1", "charge$4"),
        ("java", "java.lang.RuntimeException", "java.util.concurrent.CompletionException"),
        ("java", "java.io.IOException", "java.sql.SQLException"),
        ("java", "Integer.parseInt", "Integer.valueOf"),
        ("spring", "$Proxy142", "$Proxy97"),
        ("dotnet", "<ChargeAsync>d__4.MoveNext()", "ChargeAsync(Order order)"),
        ("dotnet", "DisplayClass2_0", "DisplayClass5_1"),
        ("node", "release-7", "release-8"),
        ("node_bundle", "3fa9c1d2", "b07e55aa"),
        ("node_bundle", "sumBy", "baseSum"),
        ("go", "[5] with length 3", "[0] with length 0"),
        ("go", "func2", "func3"),
        ("go", "main.wait", "main.poll"),
        ("go_recovered", "cache.Put", "cache.Set"),
        ("ruby", "`perform'", "'ChargeJob#perform'"),
        ("ruby", "/app/", "/srv/releases/20260301/"),
    ],
)
def test_incidental_difference_keeps_fingerprint(name, old, new):
    text = TRACES[name][0]

    assert old in text
    assert get_hash(text.replace(old, new)) == get_hash(text)


@pytest.mark.parametrize(
    ("name", "old", "new"),
    [
        ("java", "Billing.amount", "Billing.quantity"),
        ("java", "by: java.lang.NumberFormatException", "by: java.lang.NullPointerException"),
        ("spring", "Orders.save", "Invoices.save"),
        ("dotnet", "Sockets.SocketException", "WebException"),
        ("dotnet", "PostAsync", "GetAsync"),
        ("npgsql", "23505", "23503"),
        ("node", "ENOENT", "EACCES"),
        ("node", "Billing.load", "Billing.audit"),
        ("go", "index out of range", "slice bounds out of range"),
        ("go_recovered", "Reserve", "Release"),
        ("ruby", "Net::ReadTimeout", "Errno::ECONNRESET"),
        ("rails", "ship_job", "refund_job"),
    ],
)
def test_different_root_cause_or_frame_changes_fingerprint(name, old, new):
    text = TRACES[name][0]

    assert get_hash(text.replace(old, new)) != get_hash(text)


def test_message_is_used_without_application_frames():
    trace = "Error: {}\n    at TCPConnectWrap.afterConnect [as oncomplete] (node:net:1555:16)"

    refused = get_hash(trace.format("connect ECONNREFUSED 10.0.0.1:5432"))

    assert refused == get_hash(trace.format("connect ECONNREFUSED 10.0.0.2:5432"))
    assert refused != get_hash(trace.format("connect ETIMEDOUT 10.0.0.1:5432"))
