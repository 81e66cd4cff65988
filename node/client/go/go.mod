module rondo/failover

go 1.21
