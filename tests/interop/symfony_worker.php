<?php

namespace App\Message;

require_once 'Symfony/Component/EventDispatcher/autoload.php';
require_once 'Symfony/Component/Messenger/Bridge/Amqp/autoload.php';
require_once 'Symfony/Component/Messenger/autoload.php';
require_once 'Symfony/Component/PropertyAccess/autoload.php';
require_once 'Symfony/Component/Serializer/autoload.php';
require_once 'Symfony/Component/Yaml/autoload.php';

use Psr\Container\ContainerInterface;
use Symfony\Component\EventDispatcher\EventDispatcher;
use Symfony\Component\Messenger\Bridge\Amqp\Transport\AmqpTransportFactory;
use Symfony\Component\Messenger\EventListener\SendFailedMessageForRetryListener;
use Symfony\Component\Messenger\Handler\HandlersLocator;
use Symfony\Component\Messenger\MessageBus;
use Symfony\Component\Messenger\Middleware\HandleMessageMiddleware;
use Symfony\Component\Messenger\Retry\MultiplierRetryStrategy;
use Symfony\Component\Messenger\Transport\Serialization\Serializer;
use Symfony\Component\Messenger\Worker;
use Symfony\Component\Yaml\Yaml;
use Symfony\Contracts\Service\ServiceLocatorTrait;

final class OrderPaid
{
    public function __construct(public int $order, public string $note)
    {
    }
}

final class Services implements ContainerInterface
{
    use ServiceLocatorTrait;
}

function sendInvoice(OrderPaid $message): void
{
    echo getmypid() . ' handler got ' . json_encode($message) . PHP_EOL;
    sleep((int) getenv('WORK_SECONDS'));
    if (getenv('WORK_FAILS') === 'true') {
        throw new \RuntimeException('the invoice was not sent');
    }
}

$configuration = <<<'YAML'
options:
  queues:
    billing:
      arguments:
        x-queue-type: quorum
        x-overflow: reject-publish
        x-delivery-limit: 1000000000
        x-dead-letter-exchange: ''
        x-dead-letter-routing-key: billing.dead
        x-dead-letter-strategy: at-least-once
YAML;
$options = Yaml::parse($configuration)['options'];
$transport = (new AmqpTransportFactory())->createTransport(getenv('AMQP_URL'), $options, Serializer::create());
$handlers = new HandlersLocator([OrderPaid::class => [sendInvoice(...)]]);
// The full framework adds this listener, which retries a failed message three times.
$events = new EventDispatcher();
$events->addSubscriber(new SendFailedMessageForRetryListener(
    new Services(['billing' => fn () => $transport]),
    new Services(['billing' => fn () => new MultiplierRetryStrategy()]),
));
$worker = new Worker(['billing' => $transport], new MessageBus([new HandleMessageMiddleware($handlers)]), $events);
$worker->run();
