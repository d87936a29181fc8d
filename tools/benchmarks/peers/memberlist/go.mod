module member

go 1.27

require github.com/hashicorp/memberlist v0.7.0
