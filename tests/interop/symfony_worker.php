<?php

namespace App\Message;

require_once 'Symfony/Component/Messenger/Bridge/Amqp/autoload.php';
require_once 'Symfony/Component/Messenger/autoload.php';
require_once 'Symfony/Component/PropertyAccess/autoload.php';
require_once 'Symfony/Component/Serializer/autoload.php';
require_once 'Symfony/Component/Yaml/autoload.php';

use Symfony\Component\Messenger\Bridge\Amqp\Transport\AmqpTransportFactory;
use Symfony\Component\Messenger\Handler\HandlersLocator;
use Symfony\Component\Messenger\MessageBus;
use Symfony\Component\Messenger\Middleware\HandleMessageMiddleware;
use Symfony\Component\Messenger\Transport\Serialization\Serializer;
use Symfony\Component\Messenger\Worker;
use Symfony\Component\Yaml\Yaml;

final class OrderPaid
{
    public function __construct(public int $order, public string $note)
    {
    }
}

function sendInvoice(OrderPaid $message): void
{
    echo getmypid() . ' handler got ' . json_encode($message) . PHP_EOL;
    sleep((int) getenv('WORK_SECONDS'));
}

$configuration = <<<'YAML'
options:
  queues:
    billing:
      arguments: { x-queue-type: quorum, x-overflow: reject-publish, x-delivery-limit: 1000000000 }
YAML;
$options = Yaml::parse($configuration)['options'];
$transport = (new AmqpTransportFactory())->createTransport(getenv('AMQP_URL'), $options, Serializer::create());
$handlers = new HandlersLocator([OrderPaid::class => [sendInvoice(...)]]);
$worker = new Worker(['billing' => $transport], new MessageBus([new HandleMessageMiddleware($handlers)]));
$worker->run();
