module flotta

go 1.24.0
