module member

go 1.24

require github.com/hashicorp/memberlist v0.7.0
