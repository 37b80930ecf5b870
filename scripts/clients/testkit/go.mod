module quartet/testkit

go 1.26.0
