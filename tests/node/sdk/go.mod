// Pins nats.go and the modules that its tests import.
module sdk

go 1.26.0

require (
	github.com/golang/protobuf v1.5.4
	github.com/klauspost/compress v1.19.1
	github.com/nats-io/jwt/v2 v2.8.1
	github.com/nats-io/nats.go v1.53.1
	github.com/nats-io/nkeys v0.4.16
	github.com/nats-io/nuid v1.0.1
	github.com/synadia-io/orbit.go/ntf-client v0.0.3
	golang.org/x/crypto v0.54.0
	golang.org/x/sys v0.47.0
	google.golang.org/protobuf v1.33.0
)
