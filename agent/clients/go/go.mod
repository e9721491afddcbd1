module basicagent

go 1.19
