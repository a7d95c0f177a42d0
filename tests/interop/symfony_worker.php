<?php

namespace App\Message;

require_once 'Symfony/Component/Messenger/Bridge/Amqp/autoload.php';
require_once 'Symfony/Component/Messenger/autoload.php';
require_once 'Symfony/Component/PropertyAccess/autoload.php';
require_once 'Symfony/Component/Serializer/autoload.php';

use Symfony\Component\Messenger\Bridge\Amqp\Transport\AmqpTransportFactory;
use Symfony\Component\Messenger\Handler\HandlersLocator;
use Symfony\Component\Messenger\MessageBus;
use Symfony\Component\Messenger\Middleware\HandleMessageMiddleware;
use Symfony\Component\Messenger\Transport\Serialization\Serializer;
use Symfony\Component\Messenger\Worker;

final class OrderPaid
{
    public function __construct(public int $order, public string $note)
    {
    }
}

function sendInvoice(OrderPaid $message): void
{
    echo 'handler got ', json_encode($message), PHP_EOL;
}

$options = ['queues' => ['billing' => []]];
$transport = (new AmqpTransportFactory())->createTransport(getenv('AMQP_URL'), $options, Serializer::create());
$handlers = new HandlersLocator([OrderPaid::class => [sendInvoice(...)]]);
$worker = new Worker(['billing' => $transport], new MessageBus([new HandleMessageMiddleware($handlers)]));
$worker->run();
