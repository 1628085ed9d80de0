// Pins nats.go and the modules that its tests import.
module sdk

go 1.27.0

require (
	github.com/golang/protobuf v1.5.4
	github.com/klauspost/compress v1.20.4
	github.com/nats-io/jwt/v2 v2.8.3
	github.com/nats-io/nats.go v1.56.0
	github.com/nats-io/nkeys v0.4.17
	github.com/nats-io/nuid v1.0.1
	github.com/synadia-io/orbit.go/ntf-client v0.0.5
	golang.org/x/crypto v0.59.0
	golang.org/x/sys v0.50.0
	google.golang.org/protobuf v1.36.12
)

require (
	github.com/antithesishq/antithesis-sdk-go v0.9.0
	github.com/google/go-tpm v0.9.8
	github.com/minio/highwayhash v1.0.4
	github.com/nats-io/nats-server/v2 v2.15.3
	github.com/santhosh-tekuri/jsonschema/v6 v6.0.3
	github.com/synadia-io/orbit.go/ntf v0.0.4
	golang.org/x/text v0.44.0
	golang.org/x/time v0.16.0
)
