module quartet/testkit

go 1.27.0
