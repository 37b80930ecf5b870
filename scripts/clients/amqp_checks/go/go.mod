module quartet/amqp

go 1.26.8

require github.com/rabbitmq/amqp091-go v1.17.0
